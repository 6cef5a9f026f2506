"""Tests that speakers with the same records and members agree on the owner, whatever they saw before.

`set_reachable` tells an `Ownership` which peers gossip reaches, and `apply_state` gives it VIPs.  `tiers` has
the sizes of the groups of equally good candidates.  A `Record` is (version, owner, responder).
`joined_speaker(me, *candidates, others=...)` has one VIP.  A new speaker decides after
`handle_first_contact`, and waits `RECORD_SYNC_TIME` for newer records.
"""

from __future__ import annotations

import copy

from hypothesis import given
from hypothesis import strategies as st

from crier.election.ranking import split_into_tiers
from speaker.dataplane.ownership.all_vips import RECORD_SYNC_TIME, Ownership
from speaker.dataplane.ownership.record import NO_RECORD, Record
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.ownership_helpers import VIP, apply_state, joined_speaker, set_reachable

NAMES = st.sampled_from("abcde")
RANKINGS = st.permutations("abcde")
TIERS = st.sampled_from([(), (5,), (2, 3), (1, 3, 1)])


@given(
    st.lists(st.tuples(RANKINGS, TIERS), min_size=1, max_size=4),
    st.sets(NAMES, min_size=1),
    st.dictionaries(st.integers(0, 3), NAMES),
    st.data(),
)
def test_nodes_with_the_same_view_agree_on_one_owner(rankings, alive, holders, data):
    """The result depends on the newest records, and not on earlier states.

    `holders`: the nodes of some VIPs, as the records say.
    """
    wanted = DesiredState(
        9,
        tuple(
            Vip(f"192.0.2.{n}", ("n/s",), tuple(ranking), tiers=tiers)
            for n, (ranking, tiers) in enumerate(rankings)
        ),
    )
    records = {
        vip.address: Record(99, holders[number], holders[number])
        for number, vip in enumerate(wanted.vips)
        if number in holders
    }
    ownerships: dict[str, Ownership] = {}
    now = 0.0
    for name in sorted(alive):
        ownership = ownerships[name] = Ownership(name, has_gossip=True)
        ownership.handle_gossip_start(0.0)
        now = 0.0
        for _ in range(data.draw(st.integers(0, 4))):
            now += 0.3
            set_reachable(ownership, data.draw(st.sets(NAMES)), now)
            if data.draw(st.booleans()):
                apply_state(
                    ownership,
                    DesiredState(1, data.draw(st.sampled_from([wanted.vips, (), wanted.vips[:1]]))),
                    now,
                )
    now = 2.0
    for ownership in ownerships.values():
        apply_state(ownership, wanted, now)
        set_reachable(ownership, alive, now)
        ownership.handle_records(records.items(), now)
        ownership.handle_first_contact(now)
        ownership.tick(now + RECORD_SYNC_TIME)
    for vip in wanted.vips:
        # The node in the record responds if it is alive, and otherwise the first living one of the best tier.
        recorded_owner = records.get(vip.address, NO_RECORD).node
        best = next(
            tier for tier in split_into_tiers(vip.candidates, vip.tiers) if not alive.isdisjoint(tier)
        )
        first = next(name for name in best if name in alive)
        owner = recorded_owner if recorded_owner in alive else first
        assert [name for name in ownerships if ownerships[name].vip_state(vip.address).is_responding] == [
            owner
        ]
        # An owner outside the best tier, or without tiers, hands over: speakers may already name `first`.
        stays = recorded_owner in best and vip.tiers
        assert {each.vip_state(vip.address).owner for each in ownerships.values()} <= {
            owner,
            owner if stays else first,
        }


@given(RANKINGS, st.sets(NAMES), NAMES, NAMES)
def test_the_loss_of_another_node_than_the_owner_moves_nothing(ranking, alive, me, lost):
    alive |= {me}
    ownership = joined_speaker(me, *ranking, others=alive)
    owner = next(name for name in ranking if name in alive)
    before = copy.copy(ownership.vip_state(VIP))
    effects = set_reachable(ownership, alive - {lost}, 5.0)
    if lost not in (owner, me):
        assert effects == []
        assert ownership.vip_state(VIP) == before
