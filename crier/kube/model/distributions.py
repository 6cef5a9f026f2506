"""Lists what differs between Kubernetes distributions, and recognizes a node's distribution.  Does no I/O.

Crier uses this table to suggest the right commands in its messages, to check a cluster before installation,
to keep Services off a node's management ports, and to load its image (`make image`).  The facts come from the
source of each distribution; docs/install/distributions.md has the steps for users.

`hack/deliver.py` imports this module with the system's Python, so it uses only the standard library.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

GUIDE: Final = "docs/install/distributions.md"


@dataclass(frozen=True)
class Distribution:
    """One row of the table.  The defaults are those of plain Kubernetes."""

    name: str
    version_mark: str = ""
    """A text in the kubelet's version or in the name of the operating system that identifies it."""
    key_prefix: str = ""
    """The prefix of labels or annotations that only its Nodes have."""
    kubeconfig: str = ""
    """The administrator's kubeconfig on a control-plane node; "" if there is no such file."""
    ctr: str = "ctr"
    """The command that reaches the kubelet's containerd; "" if the nodes run no commands."""
    prune_images: str = "crictl rmi --prune"
    """The command that deletes unused images on a node; "" if the distribution brings none."""
    restart_kube_proxy: tuple[str, ...] = ()
    """The command that restarts kube-proxy on a node.  Empty if it runs in the DaemonSet `kube-proxy`."""
    set_strict_arp: str = ""
    """How to turn on kube-proxy's strictARP; "" if users may edit its ConfigMap."""
    owned_labels_annotation: str = ""
    """The annotation that lists the labels of a Node which the distribution restores if they are removed."""
    management_ports: tuple[int, ...] = ()
    """The TCP ports of its own programs for managing and joining nodes."""
    metallb_addon: str = ""
    """What its own way of installing MetalLB can destroy after a migration; "" if it has none."""
    has_graceful_shutdown: bool = False
    """True if its kubelet has a `shutdownGracePeriod` by default."""

    @property
    def has_shell(self) -> bool:
        return bool(self.ctr)


KUBEADM: Final = Distribution(name="kubeadm", kubeconfig="/etc/kubernetes/admin.conf")
"""Also stands for every distribution that is not recognized."""

DISTRIBUTIONS: Final = (
    Distribution(
        name="K3s",
        version_mark="+k3s",
        kubeconfig="/etc/rancher/k3s/k3s.yaml",
        ctr="k3s ctr",
        prune_images="k3s crictl rmi --prune",
        restart_kube_proxy=("systemctl", "try-restart", "k3s*.service"),  # it is part of K3s's process
        set_strict_arp="add ipvs-strict-arp=true to kube-proxy-arg in config.yaml of K3s, and restart K3s",
        management_ports=(6443,),
    ),
    Distribution(
        name="RKE2",
        version_mark="+rke2",
        kubeconfig="/etc/rancher/rke2/rke2.yaml",
        ctr="/var/lib/rancher/rke2/bin/ctr --address /run/k3s/containerd/containerd.sock",
        prune_images=(
            "/var/lib/rancher/rke2/bin/crictl -r unix:///run/k3s/containerd/containerd.sock rmi --prune"
        ),
        restart_kube_proxy=("pkill", "-KILL", "-x", "kube-proxy"),  # deleting a static pod restarts nothing
        set_strict_arp="add ipvs-strict-arp=true to kube-proxy-arg in config.yaml of RKE2, and restart RKE2",
        management_ports=(9345,),
    ),
    Distribution(
        name="Talos",
        version_mark="Talos (",
        key_prefix="talos.dev/",
        ctr="",
        prune_images="",
        set_strict_arp="set strictARP for kube-proxy in the machine configuration; run talosctl upgrade-k8s",
        owned_labels_annotation="talos.dev/owned-labels",
        management_ports=(50000, 50001),
        has_graceful_shutdown=True,
    ),
    Distribution(
        name="MicroK8s",
        key_prefix="microk8s.io/",
        kubeconfig="/var/snap/microk8s/current/credentials/client.config",
        ctr="microk8s ctr",
        prune_images="",
        restart_kube_proxy=("snap", "restart", "microk8s.daemon-kubelite"),  # it is part of that process
        set_strict_arp="add --ipvs-strict-arp to /var/snap/microk8s/current/args/kube-proxy, and restart",
        management_ports=(16443, 19001, 25000),
        metallb_addon="`microk8s disable metallb` deletes Crier, the CRDs and your pools",
    ),
    Distribution(
        name="k0s",
        version_mark="+k0s",
        kubeconfig="/var/lib/k0s/pki/admin.conf",
        ctr="k0s ctr",
        prune_images="",
        set_strict_arp="set spec.network.kubeProxy.ipvs.strictARP: true in k0s.yaml, and restart k0s",
        management_ports=(8132, 9443),
        metallb_addon="removing a Helm extension for MetalLB uninstalls its release, which is then Crier",
    ),
    KUBEADM,
)


def recognize_distribution(versions: str, keys: Iterable[str]) -> Distribution:
    """Return the distribution of a node.

    Args:
        versions: `kubeletVersion` and `osImage` of the Node's status, in one text.
        keys: the keys of the Node's labels and annotations.
    """
    prefixes = {key[: key.find("/") + 1] for key in keys}
    for distribution in DISTRIBUTIONS:
        if distribution.version_mark and distribution.version_mark in versions:
            return distribution
        if distribution.key_prefix and distribution.key_prefix in prefixes:
            return distribution
    return KUBEADM


def choose_for_cluster(of_nodes: Iterable[Distribution]) -> Distribution:
    """Return the distribution of a cluster: the first one that a node shows."""
    return next((each for each in of_nodes if each != KUBEADM), KUBEADM)
