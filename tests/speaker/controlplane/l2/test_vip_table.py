"""Local Services that share an address, but have their pods on different nodes.

The table has a list of *entries* for the address; the VIP's owner comes from the first with a working node.
An entry is a `GroupedVip` (address, Services, ...), whose last field here, `only_on`, has the nodes with
pods.  `replace` takes a Service with its old and new entries, and `merge_changes` a function for its creation
time.
"""

import pytest

from speaker.controlplane.l2.vip_table import VipTable
from speaker.ipc.messages import GroupedVip


@pytest.mark.parametrize(
    ("oldest_first", "entries"),
    [
        (("ab", "bc"), ["b", "ab"]),  # pods on a and b, and on b and c: the newer entry is narrowed to b
        (("ab", "c"), ["ab", "c"]),  # no common node
        (("a", "abc"), ["a", "abc"]),  # the oldest has only common nodes, so nothing is narrowed
        # The oldest has c in common with the third, and nothing with the second.
        (("abc", "d", "cd"), ["c", "abc", "d"]),
        ((None, "c"), ["c", None]),  # None: the policy Cluster
        (("ab", "ab"), ["ab"]),
    ],
)
def test_common_nodes_come_first_and_then_those_of_the_oldest_service(oldest_first, entries):
    table, created = VipTable(), {}
    for age, nodes in enumerate(oldest_first):
        key = f"tenant-{9 - age}/web"  # the names sort in the opposite order
        created[key] = str(age)
        table.replace(key, (), (GroupedVip("192.0.2.1", (key,), 0, "192.0.2.1", "", nodes and tuple(nodes)),))
    table.merge_changes(created.get)
    assert [each.only_on and "".join(each.only_on) for each in table.vips] == entries


def test_a_service_that_leaves_a_shared_address_is_no_longer_listed_for_it():
    dns, mail = (GroupedVip("192.0.2.1", (key,), 0, "192.0.2.1") for key in ("default/dns", "default/mail"))
    table = VipTable()
    table.replace("default/dns", (), (dns,))
    table.replace("default/mail", (), (mail,))
    table.merge_changes(lambda _: "")
    table.replace("default/mail", (mail,), ())
    table.merge_changes(lambda _: "")
    assert table.vips == (dns,)
