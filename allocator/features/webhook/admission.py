"""Decides whether the admission webhook accepts a change of a configuration object.  Does no I/O.

The object is validated together with the other objects of its kind, by the rules of the controller and the
speakers.  A change is refused only if it adds an error.  So a user can repair several errors one after the
other.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import msgspec

from allocator.config.validation import DECODERS, ConfigObjects, find_errors
from allocator.features.webhook.reviews import AdmissionRequest, AdmissionResponse
from crier.kube.model.errors import DecodeError, Problem
from crier.kube.model.pool import read_pools
from crier.kube.resources import (
    BFD_PROFILES,
    BGP_ADVERTISEMENTS,
    BGP_PEERS,
    COMMUNITIES,
    IP_ADDRESS_POOLS,
    L2_ADVERTISEMENTS,
    NODES,
    Resource,
)

ExistingObjects: TypeAlias = Mapping[Resource, Sequence[Any]]
"""The existing objects of each kind, decoded."""

DISABLE_MP: Final = "disable mp is deprecated and has no effect since it's the default behavior now"
"""MetalLB's warning for the field `disableMP` of a BGPPeer."""


@dataclass(frozen=True, slots=True)
class Rule:
    """Validates the objects of one kind."""

    resource: Resource
    needs: tuple[Resource, ...]
    """The kinds whose existing objects the validation needs."""
    operations: tuple[str, ...] = ("CREATE", "UPDATE")


def review(
    rule: Rule, request: AdmissionRequest, existing: ExistingObjects, namespace: str
) -> AdmissionResponse:
    """Allow or refuse a change.  `existing` has the kinds that the rule needs; `namespace` is Crier's."""
    if request.operation not in rule.operations:
        return AdmissionResponse(allowed=True)
    if request.operation == "DELETE":
        return _review_deletion(request, existing)
    if request.operation == "CREATE" and request.namespace != namespace:
        return AdmissionResponse(allowed=False, message=f"resource must be created in {namespace} namespace")
    try:
        candidate = DECODERS[rule.resource](bytes(request.object))
    except DecodeError as problem:
        return AdmissionResponse(allowed=False, message=f"{rule.resource.kind} {request.name}: {problem}")
    others = [other for other in existing[rule.resource] if other.name != candidate.name]
    before = _find_problems(rule.resource, existing)
    after = _find_problems(rule.resource, {**existing, rule.resource: [*others, candidate]})
    new = [str(problem) for problem in after if problem not in before]
    return AdmissionResponse(allowed=not new, message="; ".join(new), warnings=_warnings(rule, request))


def _review_deletion(request: AdmissionRequest, existing: ExistingObjects) -> AdmissionResponse:
    """Refuse to delete a BFDProfile that a BGPPeer uses.  No other kind is reviewed at deletion."""
    for peer in existing[BGP_PEERS]:
        if peer.spec.bfd_profile == request.name:
            return AdmissionResponse(
                allowed=False,
                message=f"failed to delete BFDProfile {request.name}, used by BGPPeer {peer.name}",
            )
    return AdmissionResponse(allowed=True)


class _DisableMpSpecWire(msgspec.Struct, frozen=True):
    disable_mp: Any = msgspec.field(default=None, name="disableMP")


class _DisableMpWire(msgspec.Struct, frozen=True):
    spec: _DisableMpSpecWire | None = None


_DISABLE_MP_DECODER: Final = msgspec.json.Decoder(_DisableMpWire)


def _warnings(rule: Rule, request: AdmissionRequest) -> tuple[str, ...]:
    if rule.resource is not BGP_PEERS:
        return ()
    spec = _DISABLE_MP_DECODER.decode(request.object).spec
    return (DISABLE_MP,) if spec is not None and spec.disable_mp is True else ()


def _find_problems(resource: Resource, existing: ExistingObjects) -> Sequence[Problem]:
    """Return the errors of one kind.  Those of the others are reported when a user changes them."""
    objects = ConfigObjects.of(existing)
    pools, pool_errors = read_pools(objects.pools)
    return pool_errors if resource is IP_ADDRESS_POOLS else find_errors(objects, pools)[resource]


def _path(kind: str, version: str = "v1beta1") -> str:
    return f"/validate-metallb-io-{version}-{kind}"


RULES: Final[Mapping[str, Rule]] = {
    _path("ipaddresspool"): Rule(IP_ADDRESS_POOLS, (IP_ADDRESS_POOLS,)),
    _path("l2advertisement"): Rule(L2_ADVERTISEMENTS, (L2_ADVERTISEMENTS,)),
    _path("bgpadvertisement"): Rule(BGP_ADVERTISEMENTS, (BGP_ADVERTISEMENTS, IP_ADDRESS_POOLS, NODES)),
    _path("community"): Rule(COMMUNITIES, (COMMUNITIES,)),
    _path("bgppeer", "v1beta2"): Rule(BGP_PEERS, (BGP_PEERS,)),
    _path("bfdprofile"): Rule(BFD_PROFILES, (BFD_PROFILES, BGP_PEERS), ("CREATE", "UPDATE", "DELETE")),
}
"""The rule for each URL path.  The paths are MetalLB's."""
