"""Finds load balancer annotations that would have no effect, in the manifests that `crier check` reads.

An annotation may be misspelled (`crier.dev/egres`), be on the wrong kind of object or in a pod template, or
be written as a label.  Mistakes of which Crier's controller warns, such as invalid values, are left out,
because `crier check` also runs the controller's own code.

The module `names` declares the valid annotations; `names.ON_ANY_KIND` has each with the kind of object that
it belongs on.  On the `BOOKKEEPING_KINDS`, such as Leases, Crier writes further annotations for itself.
`Fields` is a YAML mapping that knows the line of each key, and a `Remark` is a warning about one line.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from crier.kube.model import annotations as names
from crier.kube.model.bgppeer import NO_MED_IN_FRR_K8S, BgpPeerObject
from crier.kube.model.pool import Pool, PoolObject
from crier.ops.text import escape_and_cut
from crier.policy.common_mistakes import guess_intended_annotation
from crier_cli.check.documents import Fields
from crier_cli.check.without_effect import MIN_SIMILARITY, Remark, get_mapping

_ANNOTATIONS: Final = "metadata.annotations"
_PLACES: Final = (
    _ANNOTATIONS,
    "metadata.labels",
    "spec.template.metadata.annotations",
    "spec.jobTemplate.spec.template.metadata.annotations",
)
"""The fields in which users put annotations, rightly or by mistake."""
_PREFIX: Final = "crier.dev"


def find_useless_annotations(document: Fields, lb_class: str) -> Iterator[Remark]:
    """Yield a remark for each annotation without effect on one object.  Services whose loadBalancerClass is
    not `lb_class` are skipped.
    """
    kind, spec = str(document.get("kind")), get_mapping(document, "spec")
    if kind == "Service" and (spec.get("loadBalancerClass") or "") != lb_class:
        return
    is_served = kind == "Service" and spec.get("type") == "LoadBalancer"
    for path in _PLACES:
        fields = get_mapping(document, *path.split("."))
        for key in fields:
            # The controller's code warns of these keys.
            if is_served and path == _ANNOTATIONS and names.is_ineffective(key):
                continue
            if mistake := _check_name(kind, path, key[: names.MAX_TEXT]):
                cause, fix = mistake
                yield Remark(fields.lines[key], f"{path}: {escape_and_cut(key, 100)} {cause}", fix)
    if is_served:
        yield from _check_disabled_egress(get_mapping(document, "metadata", "annotations"))


@lru_cache(maxsize=1024)
def _check_name(kind: str, path: str, key: str) -> tuple[str, str] | None:
    """Return what is wrong with a key in this place, and the fix; None if nothing is."""
    declared = names.ON_ANY_KIND.get(key)
    if path == "metadata.labels":
        # Report an annotation that is on the right kind of object, but among its labels.  A pool may select
        # Services by their labels, so `services.py`, which knows the pools, checks these.
        is_misplaced = declared and declared.kind == kind != "Service"
        return ("has no effect as a label", f"move it to {_ANNOTATIONS}") if is_misplaced else None
    if declared is None:
        return _check_spelling(kind, key)
    is_copied = (kind, declared.kind) == ("Gateway", "Service")  # the Gateway's controller copies it
    # An annotation that only Crier writes is never a user's mistake.
    if not declared.set_by_users or is_copied or (kind, path) == (declared.kind, _ANNOTATIONS):
        return None
    if kind in names.BOOKKEEPING_KINDS and key == names.NODE_ANNOTATION:
        return None
    return "has no effect on this object", f"move it to {_ANNOTATIONS} of the {declared.kind}"


def _check_spelling(kind: str, key: str) -> tuple[str, str] | None:
    """Return the cause and the fix if an unknown key is probably meant for Crier; else None."""
    prefix, _, name = key.lower().rpartition("/")
    if prefix == _PREFIX and kind in names.BOOKKEEPING_KINDS:
        return None
    is_crier = prefix.startswith("crier.") or difflib.get_close_matches(
        prefix, [_PREFIX], cutoff=MIN_SIMILARITY
    )
    # `meant` is the valid annotation that the user has probably meant.  Under a prefix like Crier's, a loose
    # match is enough.  Under one like MetalLB's (`is_for_us`), the name must be very similar.
    meant = ""
    if is_crier:
        meant = guess_intended_annotation(key)
    elif names.is_for_us(key):
        meant = guess_intended_annotation(key, MIN_SIMILARITY)
    # The name is right, but lacks its prefix.
    if not prefix and (bare := names.BY_LOWER_CASE.get(name)) and names.ON_ANY_KIND[bare].kind == kind:
        meant = bare
    if not meant:
        return ("is unknown and has no effect", "correct or remove it") if prefix == _PREFIX else None
    right_kind = names.ON_ANY_KIND[meant].kind
    place = "" if kind == right_kind else f" in {_ANNOTATIONS} of the {right_kind}"
    return "is unknown and has no effect", f"write {meant}{place}"


def _check_disabled_egress(annotations: Fields) -> Iterator[Remark]:
    if str(annotations.get(names.EGRESS_ANNOTATION)).strip().lower() == "false":
        for key in sorted(annotations.keys() & {names.EGRESS_TO_ANNOTATION, names.EGRESS_EXCEPT_ANNOTATION}):
            cause = f'{_ANNOTATIONS}: {key} has no effect while {names.EGRESS_ANNOTATION} is "false"'
            yield Remark(annotations.lines[key], cause, 'write "true" there, or remove both')


def find_pin(service: Fields) -> Iterator[Remark]:
    """Find a pin in a Service's manifest.  An exported Service that only has Crier's own choice has none."""
    annotations, key = get_mapping(service, "metadata", "annotations"), names.NODE_ANNOTATION
    node = str(annotations.get(key) or "")
    if node and node != annotations.get(names.CHOSEN_NODE_ANNOTATION):
        why = "a failover rewrites it, so the next apply moves the VIP back, or fails with a conflict"
        fix = "use preferredNodeSelectors in an L2Advertisement instead (docs/guides/choosing-nodes.md)"
        yield Remark(annotations.lines[key], f"{_ANNOTATIONS}: {key} pins the VIP, but {why}", fix)


def find_useless_gateways(document: Fields, decoded: PoolObject, pool: Pool) -> Iterator[Remark]:
    """Find routers in a pool's annotation `crier.dev/gateways` whose IP family the pool does not have."""
    annotations, key = get_mapping(document, "metadata", "annotations"), names.GATEWAYS_ANNOTATION
    for gateway in names.read_value(decoded.annotations, key, default=()):
        if gateway.version not in pool.versions:
            why = f"the pool has no IPv{gateway.version} address"
            cause = f"{_ANNOTATIONS}: {gateway} in {key} has no effect: {why}"
            yield Remark(annotations.lines[key], cause, "remove it, or add such addresses to the pool")


def uses_frr_k8s(document: Fields) -> bool:
    """Return whether an object is a DaemonSet of speakers that leave BGP to the separate program FRR-K8s."""
    containers = get_mapping(document, "spec", "template", "spec").get("containers")
    lists = (get_mapping(each).get("env") for each in containers) if isinstance(containers, list) else ()
    variables = (get_mapping(each) for env in lists if isinstance(env, list) for each in env)
    return any((each.get("name"), each.get("value")) == ("METALLB_BGP_TYPE", "frr-k8s") for each in variables)


def find_unsupported_failover(document: Fields, peer: BgpPeerObject) -> Iterator[Remark]:
    """Find a BGPPeer's annotation that turns on failover by gossip, for speakers that use FRR-K8s.  That
    failover steers routers away from a dead node with the MED, which FRR-K8s cannot set.
    """
    if peer.gossip_failover:
        annotations, key = get_mapping(document, "metadata", "annotations"), names.GOSSIP_FAILOVER_ANNOTATION
        cause = f"{_ANNOTATIONS}: {key} has no effect: {NO_MED_IN_FRR_K8S}"
        yield Remark(annotations.lines[key], cause, "use BFD instead, or another BGP mode")
