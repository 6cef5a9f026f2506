"""Tests the connections that a speaker makes over the LAN to other nodes.

`planned(*ports)` is a Service with the two `VIPS`.  The last test runs `CHECK` in a network namespace, and
gets [sent, accepted, refused] for each node, VIP and port.  Each target gets three SYNs at its node's MAC
address.  `owner` listens on port 80 only, `mute` lacks the VIPs, and `far` is on another network, so it gets
none.  The results omit `x`, which is no member of gossip, and the speaker's own node, `me`.
"""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from crier.election.reasons import NotAnnounceable
from crier.inspect.lan_document import MAX_PORTS, MAX_TARGETS
from speaker.controlplane.pages.lan_check import find_targets
from tests.speaker.controlplane.pages.builders import VIPS, planned
from tests.speaker.lan import lan
from tests.tools.waiting import wait_until


def test_only_some_tcp_ports_of_addresses_in_a_pool_are_tested() -> None:
    many = planned(("UDP", 53), *(("TCP", port) for port in range(80, 999)))  # `MAX_PORTS` is 128
    nodes = [f"n{number}" for number in range(10)]
    targets = find_targets(many, nodes * 2)
    assert len(set(targets)) == len(targets) == MAX_TARGETS
    assert {each.node for each in targets} == set(nodes)
    assert {each.port for each in find_targets(many, nodes[:1])} == set(range(80, 80 + MAX_PORTS))
    assert find_targets(planned(("TCP", 80), objection=NotAnnounceable.NOT_IN_POOL), nodes) == []


CHECK = """
import json, trio
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.controlplane.pages.lan_check import check_nodes
from speaker.ipc.messages import Hello, Members, MemberStatus, VipStatus, VipStatuses
from tests.speaker.controlplane.pages.builders import VIPS, planned

nodes = {"me": "10.77.0.1", "owner": "10.77.0.2", "mute": "10.77.0.3", "far": "10.99.0.1"}
state = DataPlaneState(Hello(protocol=1, node="me", generation=0, membership=True, controlplane_starts=1))
members = tuple(MemberStatus(*each, 1, "alive", True) for each in nodes.items())
state.store_report(Members(members=members, joined=True))
state.store_report(VipStatuses(1, tuple(VipStatus(vip, "owner", False, (), False, 0, 0, 0) for vip in VIPS)))
found = trio.run(lambda: check_nodes(state, planned(("TCP", 80), ("TCP", 81)), [*nodes, "x"], balance=False))
many = planned(*(("TCP", port) for port in range(1000, 1128)))
found += trio.run(lambda: check_nodes(state, many, ["owner"], balance=False))
print(json.dumps({f"{e.node} {e.address} {e.port}": [e.sent, e.accepted, e.refused] for e in found}))
"""


@pytest.mark.netns
def test_syns_go_to_each_node_and_leave_no_connection() -> None:
    with lan(("me", "owner", "mute")) as (me, owner, _):
        for address, bits in zip(VIPS, (24, 64), strict=True):
            owner.ip("address", "add", f"{address}/{bits}", "dev", "eth0", "nodad")
            me.ip("address", "add", address, "dev", "lo")  # so its own kernel resets nothing over the LAN
        listen = (
            "import socket, signal; s = socket.create_server(('', 80), family=socket.AF_INET6, "
            "dualstack_ipv6=True); print(flush=True); signal.pause()"
        )
        with subprocess.Popen(owner.command(sys.executable, "-c", listen), stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout is not None
                server.stdout.readline()
                found = json.loads(me.run(sys.executable, "-c", CHECK))
                wait_until(lambda: owner.run("ss", "-Htn"), lambda connections: not connections)
            finally:
                server.kill()
    for vip in VIPS:
        assert (found[f"owner {vip} 80"], found[f"owner {vip} 81"]) == ([3, 3, 0], [3, 0, 3])
        assert (found[f"mute {vip} 80"], found[f"far {vip} 80"]) == ([3, 0, 0], [0, 0, 0])
        assert all(found[f"owner {vip} {port}"] == [3, 0, 3] for port in range(1000, 1128)), "none is lost"
    assert {key.split()[0] for key in found} == {"owner", "mute", "far"}
