"""Shows on which interfaces a speaker tests paths, and when it lets unanswered UDP flows go."""

from __future__ import annotations

import pytest

from speaker.controlplane.connections.duties import find_duties
from tests.speaker.controlplane.builders import ad_object, configuration, node

INTERFACES = ("eth0", "eth1", "vrrp.51")


@pytest.mark.parametrize(
    ("lists", "has_routers", "chosen"),
    [
        ([["eth0"]], False, {"eth0"}),
        ([["eth0"], ["eth1"]], False, {"eth0", "eth1"}),
        ([["eth*"]], False, {"eth0", "eth1"}),
        ([["eth0"], []], False, None),
        ([["eth0"]], True, None),
    ],
)
def test_only_the_interfaces_of_advertisements_are_used(lists, has_routers, chosen):
    ads = [ad_object(f"ad-{number}", interfaces=names) for number, names in enumerate(lists)]
    duties = find_duties(configuration(*ads), node("a"), has_routers=has_routers)
    assert duties.choose_interfaces(INTERFACES) == chosen


@pytest.mark.parametrize(
    ("drain", "drained"), [("", [False, False]), ("10.20.30.1", [True, False]), ("*", [True, True])]
)
def test_a_node_is_drained_of_some_vips_or_of_all(drain, drained):
    duties = find_duties(configuration(ad_object()), node("a", drain=drain), has_routers=False)
    assert [duties.is_drained_of(vip) for vip in ("10.20.30.1", "10.20.30.2")] == drained
