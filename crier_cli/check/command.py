"""`crier check FILE...`: finds mistakes in manifests before they are applied, without a cluster.

It decodes the pools, advertisements, BGP peers and Services with the code of Crier's controller (the program
that allocates the addresses), validates them together, and allocates the addresses that Services request.
Each mistake is printed with its file and line.  With --cluster, the subcommand runs `preflight/` instead.

`Fields` is a YAML mapping that knows the line of each key.  BGPPeers have two API versions, `conversion.OLD`
and `conversion.NEW`.
"""

from __future__ import annotations

import argparse
import difflib
import gc
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from ipaddress import IPv6Network, ip_network
from pathlib import Path
from typing import Any, Final

import msgspec

from allocator.addresses.assignment import Assignment
from allocator.addresses.choose import Choice, Refusal, RefusalReason, choose
from allocator.addresses.external import resolve_external
from allocator.addresses.request import AddressRequest, read_request
from allocator.addresses.table import AllocationTable
from allocator.config.validation import LIKELY_MISTAKE, ConfigObjects, validate
from allocator.features.webhook import conversion
from allocator.features.webhook.admission import DECODERS
from allocator.status.document import OTHER_POOL
from crier.kube import resources as api
from crier.kube.model.addresses import Family, family_of_all
from crier.kube.model.annotations import ADDRESS_POOL, EGRESS_ANNOTATION, OF_EGRESS
from crier.kube.model.bgppeer import BASIC_AUTH, read_bgp_peers
from crier.kube.model.egress import EgressMistake
from crier.kube.model.errors import DecodeError
from crier.kube.model.namespace import Namespace
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool, PoolIndex, read_pools
from crier.kube.model.secret import Secret
from crier.kube.model.service import Service
from crier.kube.model.wire import ConfigMetaWire
from crier.ops.text import find_variable, printable
from crier.policy.common_mistakes import annotations_as_labels, useless_annotations, useless_on_node_address
from crier.policy.node_entries import find_node_entries
from crier_cli.check.annotations import (
    find_unsupported_failover,
    find_useless_annotations,
    find_useless_gateways,
    uses_frr_k8s,
)
from crier_cli.check.documents import MAX_BYTES, Fields, Unreadable, find_line, read_documents
from crier_cli.check.egress import Senders, Workload, read_workload
from crier_cli.check.preflight.command import check_cluster
from crier_cli.check.without_effect import (
    Remark,
    find_misspelled_type,
    find_old_configuration,
    find_service_mistakes,
    find_variables,
    get_mapping,
)
from crier_cli.common.command import (
    DEFAULT_NAMESPACE,
    Exit,
    Parser,
    complete,
    print_document,
    run_subcommand,
    subcommand_parser,
)
from crier_cli.common.output import MAX_TEXT, Output

_DECODERS: Final = {**DECODERS, api.SERVICES: Service.decode, api.NAMESPACES: Namespace.decode}
_CONFIGURATION_KINDS: Final = {
    resource.kind: resource for resource in DECODERS if resource.group == api.METALLB
}
"""The custom resources that configure Crier, by kind.  They are those of MetalLB."""
_CORE_KINDS: Final = {resource.kind: resource for resource in (api.SERVICES, api.NAMESPACES, api.NODES)}
_IGNORED_KINDS: Final = ("MetalLB", "ServiceL2Status", "ServiceBGPStatus", "ConfigurationState")
"""Kinds in MetalLB's API group that are no configuration of Crier."""
_COMMON_FIELDS: Final = {
    "": ("apiVersion", "kind", "metadata", "spec", "status", "sops"),
    "metadata.": (
        *ConfigMetaWire.__struct_encode_fields__,
        *("finalizers", "generateName", "selfLink", "deletionGracePeriodSeconds"),
    ),
}
"""The fields that every object may have, by the path of their parent."""
_WITHOUT_EFFECT: Final = ("spec.disableMP", "spec.passwordSecret.namespace")
"""Fields that the CRDs have and the decoders skip."""
_NAME: Final = re.compile(r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?")
_EVERY_ADDRESS: Final = Pool(name="any", networks=(ip_network("0.0.0.0/0"), ip_network("::/0")))
"""Stands in for the pools if the input has none, so that conflicts between Services are still found."""
_FIX_FIELD: Final = "correct the field; docs/reference.md lists the valid values"
_FIX_ELSEWHERE: Final = "if it is defined elsewhere, check both files together"


@dataclass(frozen=True, slots=True, order=True)
class Finding:
    """One mistake in the input, with its place and its fix."""

    file: str
    """Path of the file; `-` for standard input."""
    line: int
    """Line of the mistake, from 1."""
    severity: str
    """`error` or `warning`."""
    object: str
    """Kind and name of the object; "" if the mistake is in no object."""
    cause: str
    """What is wrong."""
    fix: str
    """What to do."""


@dataclass(slots=True)
class _Source:
    """An object of the input."""

    file: str
    document: Fields
    title: str
    decoded: Any = None
    has_namespace: bool = True
    """False if the manifest names no namespace, so that the object may be applied to any."""

    @property
    def place(self) -> str:
        return f"{self.file}:{find_line(self.document, '')}"


class Checker:
    """Checks a set of manifests.  Call `read` for each file, then `finish` for the findings.  Does no I/O."""

    def __init__(self, namespace: str = DEFAULT_NAMESPACE, lb_class: str = "") -> None:
        self.checked = self.seen = 0
        """The number of objects that concern Crier, and of all objects."""
        self._namespace, self._lb_class = namespace, lb_class
        self._findings: list[Finding] = []
        self._sources: dict[api.Resource, dict[str, _Source]] = defaultdict(dict)
        self._secrets: dict[str, Secret] = {}
        self._incomplete_kinds: set[str] = set()
        """The kinds of which an object may be missing because of an error."""
        self._old_configurations: list[tuple[_Source, Remark]] = []
        self._workloads: list[tuple[_Source, Workload]] = []
        self._uses_frr_k8s = False

    def read(self, file: str, data: bytes) -> None:
        """Parse one file, and check each of its objects alone."""
        try:
            for document in read_documents(data):
                self._add(file, document)
        except Unreadable as problem:
            self._incomplete_kinds.update(_CONFIGURATION_KINDS)
            self._findings.append(Finding(file, problem.line, "error", "", str(problem), problem.fix))

    def finish(self) -> list[Finding]:
        """Compare the objects with each other, and return all findings in the order of the lines."""
        pools = self._check_pools()
        self._check_configuration(pools)
        self._check_services(pools)
        self._check_labels(pools)
        self._check_egress()
        for source in self._sources[api.BGP_PEERS].values() if self._uses_frr_k8s else ():
            self._warn(source, find_unsupported_failover(source.document, source.decoded))
        # If pools exist, the ConfigMap of an old MetalLB is only a leftover.
        for source, (line, cause, fix) in self._old_configurations:
            self._report(source, cause, fix, error=not self._sources[api.IP_ADDRESS_POOLS], line=line)
        return sorted(set(self._findings))

    def _report(self, source: _Source, cause: str, fix: str, *, error: bool = True, line: int = 0) -> None:
        """Record an error or a warning.  Without `line`, use that of the field whose path begins `cause`."""
        line, severity = line or find_line(source.document, cause), "error" if error else "warning"
        self._findings.append(Finding(source.file, line, severity, source.title, cause, fix))

    def _warn(self, source: _Source, remarks: Iterable[Remark]) -> None:
        for line, cause, fix in remarks:
            self._report(source, cause, fix, error=False, line=line)

    def _decoded(self, resource: api.Resource) -> tuple[Any, ...]:
        return tuple(source.decoded for source in self._sources[resource].values())

    def _has_all_objects_of(self, resource: api.Resource) -> bool:
        """Return whether the input seems to have all objects of a kind: at least one, and none was
        unreadable.

        Only then is a reference to a missing object an error.  Otherwise another file may define it.
        """
        return bool(self._sources[resource]) and resource.kind not in self._incomplete_kinds

    def _add(self, file: str, document: Any) -> None:
        """Check one YAML document, which may be an object, a list of objects, or a kind such as `List`."""
        if isinstance(document, list):
            for item in document:
                self._add(file, item)
        if not isinstance(document, Fields):
            return
        kind, version = str(document.get("kind") or ""), str(document.get("apiVersion") or "")
        name = get_mapping(document, "metadata").get("name") or ""
        source = _Source(file, document, printable(f"{kind} {name}".strip()))
        self.seen += bool(kind or version)
        if line := _find_second_object(document):
            self._incomplete_kinds.update(_CONFIGURATION_KINDS)
            self._report(source, "a second object starts here", "put a line with --- before it", line=line)
        elif kind.endswith("List") and "items" in document:
            self._add(file, document["items"])
        else:
            self._add_object(source, kind, version)

    def _add_object(self, source: _Source, kind: str, version: str) -> None:
        self._warn(source, find_useless_annotations(source.document, self._lb_class))
        self._old_configurations += [(source, each) for each in find_old_configuration(source.document)]
        # The object is meant for Crier if its API group is nearly MetalLB's, or if it has one of MetalLB's
        # kinds and no group at all.
        if re.match("metal+i?b", version.lower()) or (kind in _CONFIGURATION_KINDS and "." not in version):
            self._warn(source, find_variables(source.document))
            self._add_configuration(source, kind, version)
        elif (version, kind) == ("v1", "Secret"):
            self._add_secret(source.document)
        elif (version, kind) == ("v1", "Service"):
            self._add_service(source)
        elif version == "v1" and kind in _CORE_KINDS:
            self._decode(source, _CORE_KINDS[kind], "default")
        elif workload := read_workload(kind, source.document):
            self._workloads.append((source, workload))
            self._uses_frr_k8s |= uses_frr_k8s(source.document)
        else:
            self._warn(
                source,
                find_misspelled_type(
                    source.document, (*_CORE_KINDS.values(), *_CONFIGURATION_KINDS.values())
                ),
            )

    def _add_secret(self, document: Fields) -> None:
        # Only the keys count, because tools such as SOPS encrypt the values.
        keys = dict.fromkeys(get_mapping(document, "data") | get_mapping(document, "stringData"), b"")
        meta = get_mapping(document, "metadata")
        namespace, name = str(meta.get("namespace") or self._namespace), str(meta.get("name"))
        secret = Secret(namespace=namespace, name=name, type=str(document.get("type")), data=keys)
        self._secrets[secret.key] = secret

    def _add_service(self, source: _Source) -> None:
        spec = get_mapping(source.document, "spec")
        if (spec.get("loadBalancerClass") or "") != self._lb_class:
            return
        self._warn(source, find_service_mistakes(source.document))
        if spec.get("type") == "LoadBalancer":
            self._warn(source, find_variables(source.document))
            self._decode(source, api.SERVICES, "default")

    def _add_configuration(self, source: _Source, kind: str, version: str) -> None:
        """Check the kind, version, namespace and fields of a custom resource that is meant for Crier."""
        if kind not in _CONFIGURATION_KINDS:
            if kind not in _IGNORED_KINDS:
                self._report(
                    source, "kind: Crier has no such kind", f"write one of {', '.join(_CONFIGURATION_KINDS)}"
                )
            return
        resource = _CONFIGURATION_KINDS[kind]
        if version not in (resource.api_version, conversion.OLD):
            fix = f"write {resource.api_version}"
            self._report(source, f"apiVersion: {version or 'nothing'} is no version of {kind}", fix)
        if not self._decode(source, resource, self._namespace):
            return
        if source.decoded.namespace != self._namespace:
            cause = f"metadata.namespace: Crier reads only {self._namespace}, not {source.decoded.namespace}"
            self._report(source, cause, f"write {self._namespace}, or name Crier's namespace with -n")
        self._check_fields(source, source.document, "", None)
        self._check_fields(source, source.document["metadata"], "metadata.", None)
        spec = source.document.get("spec")
        self._check_fields(source, spec, "spec.", source.decoded.spec)
        # Find the fields that only the new version has: a conversion to the old version drops them.
        if spec and resource is api.BGP_PEERS and version == conversion.OLD:
            old = conversion.convert({**source.document, "apiVersion": conversion.NEW}, version)["spec"]
            for key in (spec.keys() - old.keys()) & {*source.decoded.spec.__struct_encode_fields__}:
                self._report(source, f"spec.{key}: {version} has no such field", f"use {conversion.NEW}")

    def _decode(self, source: _Source, resource: api.Resource, namespace: str) -> bool:
        """Decode and keep an object, and return whether that worked.  `namespace` applies if the object has
        none.
        """
        self.checked += 1
        source.has_namespace = bool(get_mapping(source.document, "metadata").get("namespace"))
        document = self._apply_server_defaults(source.document, resource, namespace)
        try:
            source.decoded = _DECODERS[resource](msgspec.json.encode(document))
        except DecodeError as problem:
            self._incomplete_kinds.add(resource.kind)
            self._report(source, *_explain_decode_error(str(problem)))
            return False
        name = source.decoded.name
        if not _NAME.fullmatch(name):
            self._incomplete_kinds.add(resource.kind)
            self._report(source, "metadata.name: the name is invalid", "use only a-z, 0-9, - and .")
            return False
        key = source.decoded.key if resource is api.SERVICES else name
        first = self._sources[resource].setdefault(key, source)
        if first is not source and resource.namespaced and first.decoded.key == source.decoded.key:
            fix = "rename one; if it is a patch, check the result: kustomize build | crier check -"
            error = source.has_namespace or resource is not api.SERVICES  # each can get another namespace
            self._report(source, f"metadata.name: {first.place} defines the same object", fix, error=error)
        return True

    def _apply_server_defaults(self, given: Fields, resource: api.Resource, namespace: str) -> dict[str, Any]:
        """Return an object as the API server would store it."""
        meta = dict(get_mapping(given, "metadata"))
        # In a conflict, the controller prefers the older object.  Here, that is the earlier one in the input.
        meta.update(creationTimestamp=f"{self.checked:09}", managedFields=None)
        meta["namespace"] = meta.get("namespace") or namespace
        for field in meta.keys() & {"labels", "annotations"}:
            if isinstance(meta[field], dict):  # the API server reads an empty value as ""
                meta[field] = {key: "" if value is None else value for key, value in meta[field].items()}
        document = {"metadata": meta, "spec": given.get("spec")}
        if resource is api.NODES:  # the output of `kubectl get nodes -o yaml` has their addresses
            document["status"] = given.get("status")
        is_old = resource is api.BGP_PEERS and given.get("apiVersion") == conversion.OLD
        if is_old and isinstance(document["spec"], dict):
            return conversion.convert(given | document, conversion.NEW)
        return document

    def _check_fields(self, source: _Source, value: Any, path: str, decoded: Any) -> None:
        """Find keys that are there twice, and fields that the decoder has skipped.

        `value` is a part of the manifest, `path` its path with a final dot, and `decoded` the msgspec struct
        that was decoded from it.  `decoded` is None for the top level and the metadata, whose fields
        `_COMMON_FIELDS` lists.
        """
        if isinstance(value, list):
            for index, (entry, inner) in enumerate(zip(value, decoded, strict=True)):
                self._check_fields(source, entry, f"{path[:-1]}[{index}].", inner)
        if not isinstance(value, Fields):
            return
        for key, line in value.repeated:
            self._report(
                source, f"{path}{_printable_key(key)}: the key is there twice", "remove one", line=line
            )
        # A map, such as `matchLabels`, may have any keys.
        if isinstance(decoded, dict):
            return
        known = _COMMON_FIELDS.get(path) or decoded.__struct_encode_fields__
        for key, entry in value.items():
            if key not in known and path + key not in _WITHOUT_EFFECT:
                similar = difflib.get_close_matches(key[:100], known, n=1)
                fix = f"write {similar[0]}" if similar else "correct its indentation, or remove it"
                self._report(
                    source, f"{path}{_printable_key(key)}: there is no such field", fix, line=value.lines[key]
                )
            elif key in known and decoded is not None:
                inner = getattr(decoded, decoded.__struct_fields__[known.index(key)])
                self._check_fields(source, entry, f"{path}{key}.", inner)

    def _check_pools(self) -> tuple[Pool, ...]:
        """Report invalid and overlapping pools, and return the valid ones."""
        sources = self._sources[api.IP_ADDRESS_POOLS]
        pools, problems = read_pools(self._decoded(api.IP_ADDRESS_POOLS))
        for problem in problems:
            name, _, cause = problem.partition(": ")
            fix = _FIX_FIELD
            # The pool overlaps another one, whose name is in the error text.
            if (other := OTHER_POOL.search(cause)) and other[1] in sources:
                fix = f"remove these addresses here or at {sources[other[1]].place}"
            else:
                self._incomplete_kinds.add(api.IP_ADDRESS_POOLS.kind)
            self._report(sources[name], cause, fix)
        for pool in pools:
            self._warn(sources[pool.name], find_useless_gateways(sources[pool.name].document, pool))
        return pools

    def _check_configuration(self, pools: tuple[Pool, ...]) -> None:
        """Report mistakes between pools, advertisements, BGP peers and their Secrets."""
        objects = ConfigObjects(
            pools=self._decoded(api.IP_ADDRESS_POOLS),
            l2_advertisements=self._decoded(api.L2_ADVERTISEMENTS),
            bgp_advertisements=self._decoded(api.BGP_ADVERTISEMENTS),
            peers=self._decoded(api.BGP_PEERS),
            profiles=self._decoded(api.BFD_PROFILES),
            communities=self._decoded(api.COMMUNITIES),
            # Advertisements contradict each other only on a node that both select.
            nodes=self._decoded(api.NODES) or (Node(name="any"),),
        )
        for found in validate(objects, PoolIndex(pools)):
            source = self._sources[found.resource][found.name]
            if kind := found.missing:
                error = self._has_all_objects_of(_CONFIGURATION_KINDS[kind])
                fix = f"correct the name, or add the {kind}" if error else _FIX_ELSEWHERE
                self._report(source, found.text, fix, error=error)
            else:
                self._report(source, found.text, _FIX_FIELD, error=found.reason != LIKELY_MISTAKE)
        for peer in read_bgp_peers(objects.peers, {}, self._secrets)[0]:
            # `blocked`: the peer has no usable password.  That is a mistake only if the input has the Secret.
            if peer.blocked and f"{self._namespace}/{peer.password_secret}" in self._secrets:
                cause = f"spec.passwordSecret: {peer.waiting[-1].splitlines()[0].strip()}"
                fix = f"give the Secret the type {BASIC_AUTH} and the key password"
                self._report(self._sources[api.BGP_PEERS][peer.name], cause, fix)

    def _check_services(self, pools: tuple[Pool, ...]) -> None:
        """Allocate addresses to the Services that request an address or a pool, and report each refusal."""
        table = AllocationTable()
        table.configure(map(_assume_lan, pools) if pools else (_EVERY_ADDRESS,))
        # A pool may list a node's own address on purpose, and a Service may then use it on some ports.  Tell
        # the table about these addresses.  Without a cluster, there are no Leases in which the nodes describe
        # themselves, so their defaults are assumed.
        table.set_node_entries(find_node_entries(table.pools, self._decoded(api.NODES), leases=None))
        sources = self._sources[api.SERVICES].values()
        requests = [(self._read_request(each, table, bool(pools)), each) for each in sources]
        # Services that request a specific address come first, so that no other Service takes it.
        for request, source in sorted(requests, key=lambda pair: not pair[0].addresses):
            self._report_annotations(
                source, useless_annotations(_assume_families(source.decoded, request, pools))
            )
            if not (request.addresses or request.wants_dhcp or request.pool or request.invalid):
                continue
            # If no pool offers what the Service requests, `choose` refuses it with a reason for every pool.
            # That is slow with thousands of pools, and these reasons are not printed.  An empty table gives
            # the refusal without them.
            is_offered = any(map(table.pools.containing, request.addresses)) or request.wants_dhcp
            is_offered |= request.pool in table.pools.pools
            searched_table = table if is_offered else AllocationTable()
            choice = choose(request, searched_table)
            if isinstance(choice, Choice):
                sharing_key = request.key  # Services with matching keys and different ports share an address
                table.assign(
                    Assignment(request.service, choice.pool, choice.addresses, request.ports, sharing_key)
                )
                entries = table.avoided.node_entries
                self._report_annotations(
                    source, useless_on_node_address(source.decoded, choice.addresses, entries)
                )
            # A Service that only waits for a DHCP lease is no mistake.
            elif choice.awaited_lease is None:
                self._report_refusal(source, request, choice, table)

    def _report_annotations(self, source: _Source, warnings: Iterable[str]) -> None:
        for warning in warnings:
            # A warning begins with `annotation "KEY"`.  For any other text, `find_line` falls back to the
            # line of `annotations`.
            line = find_line(source.document, f"metadata.annotations[{warning.split()[1]}]")
            self._report(source, warning, "correct or remove the annotation", error=False, line=line)

    def _report_refusal(
        self, source: _Source, request: AddressRequest, refusal: Refusal, table: AllocationTable
    ) -> None:
        """Report why a Service gets no address.  It is only a warning if other files can change that."""
        error = True
        if refusal.reason in (RefusalReason.UNKNOWN_POOL, RefusalReason.NOT_ALLOWED):
            error = self._has_all_objects_of(api.IP_ADDRESS_POOLS)
        elif refusal.reason is RefusalReason.NOT_COMPATIBLE:
            # The pool's `serviceAllocation` refuses the Service.  That is certain only if the Service's
            # namespace is known, and its labels, too, if the pool selects by them.
            allocation = table.pools.pools[refusal.faulty_pool].allocation
            needs_labels = allocation is not None and allocation.namespace_selectors
            has_labels = request.namespace in self._sources[api.NAMESPACES]
            error = source.has_namespace and (has_labels or not needs_labels)
        cause = refusal.text
        if refusal.reason is RefusalReason.NOT_ALLOWED and not refusal.hint:
            cause += ": no pool offers it"
        line = _find_request(source.document, request)
        self._report(source, cause, refusal.hint or refusal.reason.value, error=error, line=line)

    def _check_labels(self, pools: tuple[Pool, ...]) -> None:
        """Report annotations of Services that were written as labels."""
        for source in self._sources[api.SERVICES].values():
            for label in annotations_as_labels(source.decoded, pools):
                cause = f"metadata.labels[{label}]: it has no effect as a label"
                is_error = not label.endswith(ADDRESS_POOL)  # a pool in another file may select by this one
                self._report(source, cause, "move it to metadata.annotations", error=is_error)

    def _check_egress(self) -> None:
        """Report mistakes with `crier.dev/egress`, which makes a Service's pods connect out from
        its address.
        """
        senders = Senders()
        for source in self._sources[api.SERVICES].values():
            try:
                senders.add(source.decoded)
            except EgressMistake as mistake:
                self._report_egress(source, mistake)
        for source, workload in self._workloads:
            self._warn(source, senders.find_mistakes(workload))

    def _report_egress(self, source: _Source, mistake: EgressMistake) -> None:
        """Report a wrong annotation as an error.  A wrong spec is a warning: a patch can add a selector."""
        is_annotation = mistake.field in OF_EGRESS
        key = mistake.field if is_annotation else EGRESS_ANNOTATION
        if not find_variable(source.decoded.annotations[key]):  # that has a warning of its own
            line = find_line(source.document, f"metadata.annotations[{key}]")
            self._report(source, mistake.cause, mistake.fix, error=is_annotation, line=line)

    def _read_request(self, source: _Source, table: AllocationTable, has_pools: bool) -> AddressRequest:
        """Read a Service's request.  Assume that the cluster's IP families fit."""
        service: Service = source.decoded
        namespace = self._sources[api.NAMESPACES].get(service.namespace)
        labels = {**(namespace.decoded.labels if namespace else {})}
        labels["kubernetes.io/metadata.name"] = service.namespace
        # A manifest has no cluster IP yet, so use a placeholder.  The IP family is corrected below.
        request = read_request(replace(service, cluster_ips=("192.0.2.1",)), labels)
        # `spec.externalIPs` can request an address, too.  Without pools in the input, a requested pool cannot
        # be checked.
        request = (
            resolve_external(request, table) if has_pools else replace(request, pool="", wants_dhcp=False)
        )
        policy, addresses = service.ip_family_policy, request.addresses
        if policy == "PreferDualStack":
            family = family_of_all(addresses) if addresses else Family.DUAL
            return replace(request, family=family, prefer_dual=True)
        if policy == "RequireDualStack" or len(service.ip_families) > 1:
            return replace(request, family=Family.DUAL)
        if service.ip_families:
            return replace(request, family=request.primary)  # the first entry of spec.ipFamilies
        if addresses:
            return replace(request, family=family_of_all(addresses[:1]))
        return replace(request, family=Family.DUAL, prefer_dual=True)


def _assume_families(service: Service, request: AddressRequest, pools: Iterable[Pool]) -> Service:
    """Return the Service with the IP families that it may get, because a manifest need not name them."""
    if service.ip_family_policy in ("PreferDualStack", "RequireDualStack"):
        service = replace(service, ip_families=())
    offered = (version for pool in pools if request.pool in ("", pool.name) for version in pool.versions)
    versions: set[int] = {address.version for address in request.addresses} or set(offered)
    return replace(service, ip_families=service.ip_families or tuple(f"IPv{each}" for each in versions))


def _assume_lan(pool: Pool) -> Pool:
    """Return a pool in which suffixes like `::200` are addresses, because the LAN's prefix is unknown."""
    return replace(pool, networks=(*pool.networks, *pool.suffixes), prefix=IPv6Network("::/64"))


def _explain_decode_error(cause: str) -> tuple[str, str]:
    """Return the cause with the whole path of its field, and the fix."""
    if cause.startswith("["):  # these two fields of a Service have their own decoders
        cause = ("spec.ports" if cause[1].isdigit() else "metadata.labels") + cause
    if re.search(r"expected `str`, got `(int|float|bool)`", cause):
        return cause, "put the value in quotes"
    if cause.startswith("metadata.annotations") and "expected `str`, got `array`" in cause:
        return cause, "write the list as one text, with commas between its entries"
    if re.search(r"expected `(int|bool)`, got `str`", cause):
        return cause, "write a number, true or false without quotes"
    return cause, _FIX_FIELD


def _find_second_object(document: Fields) -> int:
    """Return the line at which another object begins without `---`; 0 if there is none."""
    again = [line for key, line in document.repeated if key in ("apiVersion", "kind")]
    # If both keys are repeated, the second object begins at the first repeated key of any name.
    if len(again) > 1:
        return document.repeated[0][1]
    return again[0] if again else 0


def _printable_key(key: str) -> str:
    """Return a key for a message, without what follows a colon: YAML reads `{password:secret}` as one key."""
    return printable(re.split("[:= ]", key, maxsplit=1)[0], 100)


def _find_request(service: Fields, request: AddressRequest) -> int:
    """Return the line in which a Service asks for its address or pool."""
    ending = (
        "/loadBalancerIPs" if request.addresses or request.wants_dhcp or request.invalid else "/address-pool"
    )
    annotations = get_mapping(service["metadata"], "annotations")
    paths = [f"metadata.annotations[{key}]" for key in annotations if key.endswith(ending)]
    paths += [f"spec.{key}" for key in ("loadBalancerIP", "externalIPs") if service["spec"].get(key)]
    return find_line(service, paths[0] if paths else "")


def _find_files(path: Path) -> Iterator[Path]:
    """Yield a file, or the manifests below a directory.  Raises OSError."""
    if not path.is_dir():
        yield path
        return
    for each in sorted(path.iterdir()):
        is_manifest = each.suffix.lower() in (".yaml", ".yml", ".json") and each.is_file()
        if not each.name.startswith(".") and (is_manifest or (each.is_dir() and not each.is_symlink())):
            yield from _find_files(each)


def _read_all(checker: Checker, names: list[str]) -> None:
    """Pass the named files, directories and standard input to the checker.  Raises OSError."""
    files = {file.resolve(): file for name in names if name != "-" for file in _find_files(Path(name))}
    for file in files.values():
        with file.open("rb") as stream:
            checker.read(str(file), stream.read(MAX_BYTES + 1))
    if "-" in names and sys.stdin:
        checker.read("-", sys.stdin.buffer.read(MAX_BYTES + 1))


@dataclass(frozen=True, slots=True)
class Checked:
    """The JSON document of `crier check`."""

    objects: int
    """Number of objects that were checked."""
    errors: int
    """Number of findings that are errors.  Any error makes the exit status 1."""
    warnings: int
    """Number of findings that are warnings."""
    findings: list[Finding]
    """The mistakes, sorted by file and line."""


def main(argv: list[str]) -> int:
    flags = subcommand_parser("check")
    flags.add_argument("files", nargs="*", metavar="FILE|DIR|-", help="YAML or JSON; - is standard input")
    flags.add_argument(
        "--cluster", action="store_true", help="say what would change if Crier replaced MetalLB; only reads"
    )
    flags.add_argument(
        "--lb-class", metavar="NAME", help="the controller's --lb-class; default with --cluster: MetalLB's"
    )
    complete(flags)
    options = flags.parse_intermixed_args(argv)
    # Exactly one of the two must be given.
    if options.cluster == bool(options.files):
        flags.error("give either FILE|DIR|- or --cluster")
    if options.cluster:
        return run_subcommand(options, flags.prog, check_cluster)
    if options.kubeconfig or options.context:
        flags.error("--kubeconfig and --context have no effect without --cluster")
    return _check_files(flags, options)


def _check_files(flags: Parser, options: argparse.Namespace) -> int:
    checker = Checker(options.namespace, options.lb_class or "")
    gc.disable()  # the garbage collector would scan the objects again and again, and free nothing
    try:
        _read_all(checker, options.files)
        findings = checker.finish()
    except OSError as error:
        flags.error(f"cannot read {error.filename or '-'}: {error.strerror}")
    finally:
        gc.enable()
    if not checker.seen and not findings:  # in a pipe, the shell hides that the first command has failed
        fix = "check the path, or the command that prints the manifests"
        findings = [Finding(options.files[0], 1, "error", "", "there is no Kubernetes object", fix)]
    counts = Counter(finding.severity for finding in findings)
    out = Output(sys.stdout)
    if options.json:
        result = Checked(checker.checked, counts["error"], counts["warning"], findings)
        print_document("Check", result, as_yaml=options.yaml)
    else:
        for each in findings:
            parts = (f"{each.file}:{each.line}", each.severity, each.object, each.cause)
            out.write(f"{printable(': '.join(filter(None, parts)), MAX_TEXT)}\n  -> {printable(each.fix)}\n")
        out.say(
            f"objects checked: {checker.checked}, errors: {counts['error']}, warnings: {counts['warning']}"
        )
    return Exit.WRONG if counts["error"] else Exit.OK
