"""Shows on which interfaces a speaker sends test frames, and of which VIPs its node is drained.

For connection persistence, a *path* is a peer's MAC address that has returned a test frame.  These frames use
only the interfaces that get packets for VIPs; None means all.  `has_routers` says that the node has BGP
peers, which may send on any interface; None if unknown.  `ad_object` is an L2Advertisement.  The state file
has the previous speaker's paths.  A node is *drained* of the VIPs that an administrator has moved off it.
"""

from __future__ import annotations

import pytest

from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.state_file import KnownPath, StateFile
from speaker.features.persistence.scope import find_scope
from speaker.features.persistence.writer import MapWriter
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink, NodeAddresses
from tests.speaker.controlplane.builders import ad_object, configuration, node
from tests.speaker.controlplane.dataplane_states import hello_of
from tests.speaker.controlplane.lab import settings

INTERFACES = ("eth0", "eth1", "vrrp.51")


@pytest.mark.parametrize(
    ("lists", "has_routers", "chosen"),
    [
        ([["eth0"]], False, {"eth0"}),
        ([["eth0"], ["eth1"]], False, {"eth0", "eth1"}),
        ([["eth*"]], False, {"eth0", "eth1"}),
        ([["eth0"], []], False, None),  # an empty list selects all
        ([["eth0"]], True, None),
    ],
)
def test_only_the_interfaces_of_advertisements_are_used(lists, has_routers, chosen):
    ads = [ad_object(f"ad-{number}", interfaces=names) for number, names in enumerate(lists)]
    scope = find_scope(configuration(*ads), node("a"), has_routers=has_routers)
    assert scope.choose_interfaces(INTERFACES) == chosen


@pytest.mark.parametrize(
    ("drain", "drained"), [("", [False, False]), ("10.20.30.1", [True, False]), ("*", [True, True])]
)
def test_a_node_is_drained_of_some_vips_or_of_all(drain, drained):
    scope = find_scope(configuration(ad_object()), node("a", drain=drain), has_routers=False)
    assert [scope.is_drained_of(vip) for vip in ("10.20.30.1", "10.20.30.2")] == drained


@pytest.mark.parametrize(("has_routers", "keeps_path"), [(True, True), (False, False)])
def test_a_new_speaker_keeps_its_paths_until_it_knows_the_bgp_peers(tmp_path, has_routers, keeps_path):
    """Without BGP peers and L2Advertisements, no interface is used, and the paths are dropped."""
    link, state_file = LanLink(2, "eth0", b"a:eth0"), StateFile(tmp_path / "state.json")
    path = KnownPath(link.index, node_id("b"), b"b:eth0", serves=False)
    state_file.update(paths=(path,))
    dataplane = DataPlaneState(hello_of("a"), addresses=NodeAddresses((), links=(link,)))
    writer = MapWriter(  # it keeps the paths for the BPF program; the callbacks are stubs
        settings(), dataplane, state_file, list_bgp_vips=tuple, takes_new_flows=bool, sees_replies=bool
    )
    writer.update_links()
    writer.restore_paths()

    writer.set_scope(find_scope(configuration(), node("a"), has_routers=None))
    assert writer.paths.list_known() == (path,)
    writer.set_scope(find_scope(configuration(), node("a"), has_routers=has_routers))
    assert bool(writer.paths.list_known()) == keeps_path
