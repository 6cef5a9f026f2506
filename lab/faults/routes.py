"""Faults of BGP and BFD between the nodes and an FRR router, which the command `crier` must diagnose.

`tests/e2e/long/faults.py` injects each `Fault` into a lab cluster, matches the output of `crier` against the
regular expressions `cause` and `remedy`, and repairs the fault.  A step gets the running lab as `stage`.
"""

from __future__ import annotations

from typing import Final

from lab.faults.fault import Fault, Step
from lab.faults.stage import Stage
from lab.faults.steps import (
    delete,
    drop_frames,
    forward_all_frames,
    keep_only,
    patch,
    restore,
    run_suggested_command,
)
from lab.router import Frr

PEER: Final = "bgppeer/router"


def configure(*lines: str, family: str = "", undo: bool = False) -> Step:
    """Return a step that changes FRR's configuration for each node.  `{}` stands for the node's address."""

    def step(stage: Stage) -> None:
        router = stage.router
        assert isinstance(router, Frr)
        commands = [f"router bgp {router.asn}"]
        commands += [f"address-family {family} unicast"] if family else []
        for host in stage.lan.nodes.values():
            for line in lines:
                commands.append(("no " if undo else "") + line.format(host.ipv4))
        router.do(*commands)

    return step


def remove_neighbors(stage: Stage) -> None:
    stage.router.configure(())


def configure_neighbors(stage: Stage) -> None:
    stage.router.configure(stage.neighbours)


FAULTS: Final = (
    Fault(
        name="router-without-ipv6",
        description="the router exchanges no IPv6 routes with the nodes",
        cause=r"IPv6 unicast",
        remedy=r"activate IPv6 unicast",
        inject=(configure("neighbor {} activate", family="ipv6", undo=True),),
        repair=(configure("neighbor {} activate", family="ipv6"),),
        service="web6",
    ),
    Fault(
        name="router-refuses",
        description="the router does not know the nodes as neighbors",
        cause=r"removed from the router's configuration|no neighbor",
        remedy=r"configure the neighbor 172\.30\.0\.1\d.* with AS 64500|read the router's log",
        inject=(remove_neighbors,),
        repair=(configure_neighbors,),
    ),
    Fault(
        name="neighbour-shut-down",
        description="an administrator shut the neighbors down on the router",
        cause=r"administrator shut",
        remedy=r"enable it on the router",
        inject=(configure("neighbor {} shutdown"),),
        repair=(configure("neighbor {} shutdown", undo=True),),
    ),
    Fault(
        name="prefix-limit",
        description="the router accepts one prefix from each node",
        cause=r"Maximum Number of Prefixes|accepts fewer prefixes",
        remedy=r"raise the prefix limit",
        inject=(configure("neighbor {} maximum-prefix 1 restart 1", family="ipv4"),),
        repair=(configure("neighbor {} maximum-prefix 1 restart 1", family="ipv4", undo=True),),
    ),
    Fault(
        name="no-bfd",
        description="the router has no BFD for the nodes",
        cause=r"BFD.*(Down|no BFD packet|rejects)",
        remedy=r"read the router's log|start BFD",
        inject=(configure("neighbor {} bfd", undo=True),),
        repair=(configure("neighbor {} bfd 3 50 50"),),
        causes_outage=False,
    ),
    Fault(
        name="wrong-as",
        description="the BGPPeer has the wrong AS number of the router",
        cause=r"AS (number )?\d+",
        remedy=r"correct the peer.s AS number.*: kubectl .*edit bgppeers router",
        inject=(patch(PEER, peerASN=65009),),
        repair=(run_suggested_command("s/peerASN: 65009/peerASN: 65000/"),),
        cleanup=(restore(PEER),),
        causes_outage=False,
    ),
    Fault(
        name="wrong-as-on-router",
        description="the router expects another AS number of the nodes",
        cause=r"expects another AS number",
        remedy=r"set the remote AS of this neighbor to 64500",
        inject=(configure("neighbor {} remote-as 64999"),),
        repair=(configure("neighbor {} remote-as 64500"),),
    ),
    Fault(
        name="password",
        description="the router has a password for the nodes, the BGPPeer has none",
        cause=r"no answer from .*port 179.*password",
        remedy=r"read the router's log",
        inject=(configure("neighbor {} password secret"),),
        repair=(configure("neighbor {} password secret", undo=True),),
    ),
    Fault(
        name="wrong-router-address",
        description="the BGPPeer has an address that no host has",
        cause=r"cannot connect to 172\.30\.0\.121 .*no host answers",
        remedy=r"read the router's log",
        inject=(patch(PEER, peerAddress="172.30.0.121"),),
        repair=(restore(PEER),),
        causes_outage=False,
    ),
    Fault(
        name="blocked-bgp",
        description="a firewall drops BGP and BFD (TCP port 179, UDP port 3784)",
        cause=r"port 179.*a firewall drops",
        remedy=r"read the router's log",
        inject=(drop_frames("tcp dport 179", "tcp sport 179", "udp dport 3784"),),
        repair=(forward_all_frames(),),
    ),
    Fault(
        name="blocked-bfd",
        description="a firewall drops only BFD",
        cause=r"BFD is Down.*a firewall drops UDP port 3784",
        remedy=r"read the router's log",
        inject=(drop_frames("udp dport 3784"),),
        repair=(forward_all_frames(),),
        causes_outage=False,
    ),
    Fault(
        name="no-bgp-advertisement",
        description="no BGPAdvertisement",
        cause=r"no BGPAdvertisement or L2Advertisement selects",
        remedy=r"create a BGPAdvertisement: echo",
        inject=(delete("bgpadvertisement/router"),),
        repair=(run_suggested_command(),),
        cleanup=(keep_only("bgpadvertisement/router"),),
    ),
    Fault(
        name="missing-password",
        description="the BGPPeer names a Secret that does not exist",
        cause=r"there is no Secret 'tor-password'",
        remedy=r"correct it.*: kubectl .*edit bgppeer router",
        inject=(patch(PEER, passwordSecret={"name": "tor-password"}),),
        repair=(run_suggested_command("/passwordSecret:/,/tor-password/d"),),
        cleanup=(restore(PEER),),
        causes_outage=False,
    ),
    Fault(
        name="router-off",
        description="the router does not run BGP",
        cause=r"Connection refused|BGP does not run",
        remedy=r"read the router's log",
        inject=(lambda stage: stage.router.stop(),),
        repair=(lambda stage: stage.router.start(stage.neighbours),),
    ),
)  # fmt: skip
