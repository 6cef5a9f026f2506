"""Finds the configuration objects that Crier refuses as invalid, for `crier status`, `doctor` and `why`.

To a speaker, a refused object looks like a missing one.  The speaker's advice is a `Fix`.  If the only
L2Advertisement has a mistake in a node selector, the speaker advises to create one (`Fix.ADVERTISE`).
`find_refused_cause` replaces that with the advice to correct the existing one.

A `Mistake` is an error text with the kind and name of its object; both are "" if no single object is wrong.
The grade `follows` says that the configuration proves a finding.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final

from crier.diagnosis.finding import Finding, merge_findings
from crier.diagnosis.metallb_messages import read_mistake
from crier.diagnosis.vips import VipLine
from crier.documents.obstacles import Fix
from crier.documents.speaker_documents import Mistake
from crier.inspect.cluster import ClusterState
from crier.kube.model.advertisement import AdvertisementSpecWire, read_l2_advertisements
from crier.kube.model.pool import read_pools
from crier.ops.remedies import Remedy, kubectl_edit_command

POOL, LAYER2, BGP, PEER = "IPAddressPool", "L2Advertisement", "BGPAdvertisement", "BGPPeer"
_MISSING_KINDS: Final[Mapping[Fix | None, tuple[str, ...]]] = {
    Fix.ADD_TO_POOL: (POOL,),
    Fix.ADVERTISE: (LAYER2, BGP),
    Fix.SELECT_NODES: (LAYER2,),
    Fix.ROUTE: (BGP, LAYER2),
    Fix.ROUTE_FROM_NODES: (BGP, LAYER2),
    Fix.ROUTE_TO_PEERS: (BGP, PEER),
    Fix.PEER_WITH_NODES: (PEER,),
    Fix.PEER_WITH_FAMILY: (PEER,),
    Fix.DEFINE_COMMUNITIES: ("Community",),
}
"""For each fix that a speaker advises, the kinds of which a refused object can be the real cause."""
_UNTIL_CORRECTED: Final = "until then, Crier uses its last valid version, if it has had one"
_WAITS: Final = " has not moved yet: "
"""MetalLB's words for valid pools that lack an announced address.  No object is refused then."""


def find_refused_objects(cluster: ClusterState) -> list[Mistake]:
    """Return one mistake for each object that could be decoded, but is invalid."""
    undecoded = {(each.kind, each.name) for each in cluster.invalid_objects}
    texts_by_object: dict[tuple[str, str, str], list[str]] = {}
    for mistake in dict.fromkeys(_find_mistakes(cluster)):
        if (mistake.kind, mistake.name) not in undecoded and _WAITS not in mistake.text:
            # The errors of one object are joined.  An error without an object is its own group.
            key = mistake.kind, mistake.name, "" if mistake.name else mistake.text
            texts_by_object.setdefault(key, []).append(mistake.text)
    return [Mistake("; ".join(texts), kind, name) for (kind, name, _), texts in texts_by_object.items()]


def _find_mistakes(cluster: ClusterState) -> list[Mistake]:
    """Validate pools and L2Advertisements here, and add the other mistakes, which only speakers know."""
    _, pool_errors = read_pools(cluster.pools.values())
    _, layer2_errors = read_l2_advertisements(cluster.l2_advertisements)
    mistakes = [Mistake(str(each), POOL, each.name) for each in pool_errors]
    mistakes += [Mistake(str(each), LAYER2, each.name) for each in layer2_errors]
    reported = {node: each.mistakes for node, each in cluster.speaker_reports.items()}
    mistakes += chain.from_iterable(reported.values())
    if any(each.document for each in cluster.controllers):
        # A controller has served its `/status`, so it is Crier's.  Skip its ConfigurationState (node "")
        # below, which has only the mistakes in pools that were found above.
        reported[""] = ()
    # MetalLB reports its mistakes only in a ConfigurationState.
    other_states = (state for state in cluster.states if state.problems and state.node not in reported)
    return mistakes or [read_mistake(state.problems, cluster) for state in other_states]


def report_lost_pool(cluster: ClusterState, vips: Iterable[VipLine]) -> Iterator[Finding]:
    """Report all Services that are about to lose an address, because an edit has taken it from the pools."""
    lost = sorted({key for vip in vips if not vip.pool and vip.serving_nodes for key in vip.services})
    if lost and any(_WAITS in each.text for each in _find_mistakes(cluster)):
        command = kubectl_edit_command("ipaddresspools", cluster.namespace)
        remedy = Remedy("if that is not intended, restore the pool", command)
        fault = Finding(
            "error",
            "the address is in no pool any more, so the controller takes it away",
            remedy,
            grade="follows",
        )
        yield from merge_findings("Service", ((key, fault) for key in lost))


def explain_refused(mistake: Mistake, namespace: str) -> Finding:
    """Return the finding for an invalid object, with the command that edits it."""
    remedy = Remedy(f"correct the object that the message names; {_UNTIL_CORRECTED}")
    if mistake.kind:
        remedy = Remedy(
            f"correct it; {_UNTIL_CORRECTED}",
            kubectl_edit_command(mistake.kind.lower(), namespace, mistake.name),
        )
    return Finding("error", mistake.text, remedy, grade="follows")


def may_concern(cluster: ClusterState, mistake: Mistake, pools: Collection[str]) -> bool:
    """Return whether an invalid object can affect a Service whose addresses are in these pools.

    A Service in no pool (the name "") can be affected only by an invalid pool, or a mistake of unknown kind.
    """
    if mistake.kind in (POOL, ""):
        return True
    if not any(pools):
        return False
    specs: dict[tuple[str, str], AdvertisementSpecWire] = {
        **{(LAYER2, each.name): each.spec for each in cluster.l2_advertisements},
        **{(BGP, each.name): each.spec for each in cluster.bgp_advertisements},
    }
    spec = specs.get((mistake.kind, mistake.name))
    # An advertisement that lists its pools by name affects only these pools.
    if spec and spec.ip_address_pools and not spec.ip_address_pool_selectors:
        return any(name in pools for name in spec.ip_address_pools)
    # Any other advertisement may select the pool.  Other kinds, such as BGPPeer, matter only with BGP.
    return mistake.kind in (LAYER2, BGP) or bool(cluster.bgp_advertisements)


def find_refused_cause(
    cluster: ClusterState, refused: Collection[Mistake], fix: Fix | None, pool: str
) -> Finding | None:
    """Return the finding for a refused object that explains why a speaker advises `fix`, or None.

    `refused` is the result of `find_refused_objects`, and `pool` the pool of the affected Service.
    """
    undecoded = [
        Mistake(f"{each.name}: {why}", each.kind, each.name) for each, why in cluster.invalid_objects.items()
    ]
    for kind in _MISSING_KINDS.get(fix, ()):
        for mistake in (*refused, *undecoded):
            if mistake.kind == kind and may_concern(cluster, mistake, (pool,)):
                command = kubectl_edit_command(kind.lower(), cluster.namespace, mistake.name)
                text = f"Crier refuses {kind} {mistake.text}"
                return Finding("error", text, Remedy(f"correct this {kind}", command), grade="follows")
    return None
