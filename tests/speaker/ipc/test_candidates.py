"""What the control plane says about a VIP reaches the data plane.

The control plane sends a compact `GroupedVip`, which refers to a `NodeGroup` that many VIPs share.
`list_vips` expands both to a `Vip`.  Each field must arrive there, but those that only choose the candidates.
"""

from speaker.ipc.candidates import list_vips
from speaker.ipc.messages import GroupedVip, GroupedVips, NodeGroup

FOR_THE_ELECTION = {"group": 0, "hashed": "192.0.2.1", "placed_on": "", "only_on": None, "not_on": ()}


def test_no_field_is_lost_between_the_two_forms_of_a_vip():
    of_vip = {name: object() for name in GroupedVip.__struct_fields__ if name not in FOR_THE_ELECTION}
    of_group = {name: object() for name in NodeGroup.__struct_fields__ if name not in ("tiers", "fallback")}
    nodes = frozenset({"a"})
    group, grouped = NodeGroup((nodes,), **of_group), GroupedVip(**FOR_THE_ELECTION, **of_vip)
    (vip,) = list_vips(GroupedVips(nodes, (group,), (grouped,)))
    sent = of_vip | of_group
    assert {name: getattr(vip, name) for name in sent} == sent
