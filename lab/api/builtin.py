"""Lists the kinds that the lab's small Kubernetes API server serves without CRDs."""

from __future__ import annotations

from typing import Any, Final

from lab.api.kinds import ResourceKind

BUILTIN: Final = (
    ResourceKind("", ("v1",), "Namespace", "namespaces", namespaced=False, short_names=("ns",),
                 has_status=True),
    ResourceKind("", ("v1",), "Node", "nodes", namespaced=False, short_names=("no",), has_status=True),
    ResourceKind("", ("v1",), "Pod", "pods", short_names=("po",), has_status=True, has_generation=True),
    ResourceKind("", ("v1",), "Service", "services", short_names=("svc",), has_status=True),
    ResourceKind("", ("v1",), "Event", "events", short_names=("ev",)),
    ResourceKind("", ("v1",), "Secret", "secrets"),
    ResourceKind("", ("v1",), "ConfigMap", "configmaps", short_names=("cm",)),
    ResourceKind("", ("v1",), "ServiceAccount", "serviceaccounts", short_names=("sa",)),
    ResourceKind("apps", ("v1",), "Deployment", "deployments", short_names=("deploy",),
         has_status=True, has_generation=True),
    ResourceKind("apps", ("v1",), "DaemonSet", "daemonsets", short_names=("ds",),
         has_status=True, has_generation=True),
    ResourceKind("discovery.k8s.io", ("v1",), "EndpointSlice", "endpointslices", has_generation=True),
    ResourceKind("networking.k8s.io", ("v1",), "NetworkPolicy", "networkpolicies", short_names=("netpol",),
                 has_generation=True),
    ResourceKind("coordination.k8s.io", ("v1",), "Lease", "leases", unconditional_update=False),
    ResourceKind("rbac.authorization.k8s.io", ("v1",), "ClusterRole", "clusterroles", namespaced=False),
    ResourceKind("apiextensions.k8s.io", ("v1",), "CustomResourceDefinition", "customresourcedefinitions",
         namespaced=False, short_names=("crd",), has_status=True, has_generation=True,
         unconditional_update=False),
    ResourceKind("admissionregistration.k8s.io", ("v1",), "ValidatingWebhookConfiguration",
         "validatingwebhookconfigurations", namespaced=False, has_generation=True),
    ResourceKind("admissionregistration.k8s.io", ("v1",), "ValidatingAdmissionPolicy",
         "validatingadmissionpolicies", namespaced=False, has_status=True, has_generation=True),
    ResourceKind("admissionregistration.k8s.io", ("v1",), "ValidatingAdmissionPolicyBinding",
         "validatingadmissionpolicybindings", namespaced=False, has_generation=True),
)  # fmt: skip


def _metallb(
    kind: str, plural: str, *defaults: tuple[str, Any], versions: tuple[str, ...] = ("v1beta1",)
) -> ResourceKind:
    return ResourceKind(
        "metallb.io", versions, kind, plural, has_status=True, has_generation=True, custom=True,
        unconditional_update=False, merge_keys=(("status.conditions", "type"),), defaults=defaults,
    )  # fmt: skip


METALLB: Final = (
    _metallb("IPAddressPool", "ipaddresspools", ("spec.autoAssign", True), ("spec.avoidBuggyIPs", False)),
    _metallb("L2Advertisement", "l2advertisements"),
    _metallb("BGPAdvertisement", "bgpadvertisements",
             ("spec.aggregationLength", 32), ("spec.aggregationLengthV6", 128)),
    _metallb("BGPPeer", "bgppeers", ("spec.peerPort", 179), ("spec.disableMP", False),
             ("spec.dualStackAddressFamily", False), versions=("v1beta2", "v1beta1")),
    _metallb("BFDProfile", "bfdprofiles"),
    _metallb("Community", "communities"),
    _metallb("ServiceL2Status", "servicel2statuses"),
    _metallb("ServiceBGPStatus", "servicebgpstatuses"),
    _metallb("ConfigurationState", "configurationstates"),
)  # fmt: skip
"""MetalLB's kinds (`metallb.io`), for tests that do not apply the CRDs."""
