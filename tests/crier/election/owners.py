"""Runs the election for the tests that only ask for the owner's name."""

from crier.election.owner import find_owner
from crier.election.ranking import VipFacts


def name_owner(nodes, candidates, network_id=0, tiers=(), recorded_owner=None, *, prefer_first=False):
    """Return the owner of a VIP that is placed on its first candidate."""
    vip = VipFacts(candidates, tiers, candidates[0] if tiers else "")
    choice = find_owner(nodes, vip, network_id, recorded_owner, obeys_placement=prefer_first)
    return choice.node if choice else None
