"""Faults of switches, cables and other hosts on the LAN, which the command `crier` must diagnose.

`tests/e2e/long/faults.py` injects each `Fault` into a lab cluster, matches the output of `crier` against the
regular expressions `cause` and `remedy`, and repairs the fault.  A step gets the running lab as `stage`. A
VIP's owner is the node that gets its packets.
"""

from __future__ import annotations

from typing import Final

from lab.faults.fault import Fault, Step
from lab.faults.stage import Stage
from lab.faults.steps import drop_frames, forward_all_frames, on, restore, run_suggested_command, serve_on
from lab.lan import NETWORK4

WEB: Final = "172.30.0.201"
"""The VIP of the Service `web`."""
VIPS: Final = "172.30.0.200-172.30.0.250"


def plug_in(name: str, number: int, *commands: str) -> Step:
    """Return a step that connects another host to the LAN, unless it is there already, and runs commands on
    it.
    """

    def step(stage: Stage) -> None:
        if name not in stage.extra_hosts:
            stage.extra_hosts[name] = stage.lan.plug_in(name, number, routes=False)
        for command in commands:
            stage.run(name, command)

    return step


def take_address(address: str) -> str:
    """Return the command that adds an address to a host and sends gratuitous ARP, as hosts do at
    their start.
    """
    announce = f"arping -q -U -c 2 -i eth0 -S {address} {address} || true"
    return f"ip address add {address}/{NETWORK4.prefixlen} dev eth0; {announce}"


async def lose_one_way(stage: Stage) -> None:
    """Drop all frames from the VIP's owner to another node, which gets the Service's only pod."""
    owner = await stage.owner("web")
    pod_node = next(name for name in stage.lan.nodes if name != owner)
    serve_on("web", pod_node)(stage)
    drop_frames(f'iifname "{owner}" oifname "{pod_node}"')(stage)


async def unplug_owner(stage: Stage) -> None:
    """Pull the cable of the VIP's owner."""
    stage.victim = await stage.owner("web")
    stage.lan.cut(stage.victim)


async def route_replies_asymmetrically(stage: Stage) -> None:
    """Connect the VIP's owner to the client with a second cable, and route the replies over it.

    The client's packets arrive on the first interface, so the strict reverse path filter drops them.
    """
    stage.victim = await stage.owner("web")
    node, client = stage.lan.nodes[stage.victim], stage.lan.client
    stage.run(
        "client",
        f"ip link add eth1 type veth peer name eth1 netns {node.netns};"
        "ip address add 172.31.9.2/24 dev eth1; ip link set eth1 up",
    )
    stage.run(
        stage.victim,
        "ip address add 172.31.9.1/24 dev eth1; ip link set eth1 up;"
        f"ip route add {client.ipv4}/32 via 172.31.9.2; sysctl -qw net.ipv4.conf.eth0.rp_filter=1",
    )


def on_victim(command: str) -> Step:
    """Return a step that runs a command on the node that an earlier step has chosen."""
    return lambda stage: _run_on_victim(stage, command)


def _run_on_victim(stage: Stage, command: str) -> None:
    stage.run(stage.victim, command)


FAULTS: Final = (
    Fault(
        name="closed-port",
        description="port 7946 is blocked on one node",
        cause=r"node-3 does not answer .* on TCP and UDP port 7946",
        remedy=r"open TCP and UDP port 7946 on node-3",
        inject=(drop_frames('oifname "node-3" udp dport 7946', 'oifname "node-3" tcp dport 7946'),),
        repair=(forward_all_frames(),),
        causes_outage=False,
    ),
    Fault(
        name="one-way-loss",
        description="the packets from one node to another get lost, those back arrive",
        cause=r"packets from node-\d do not reach node-\d.*switch port",
        remedy=r"on node-\d: tcpdump",
        inject=(lose_one_way,),
        repair=(forward_all_frames(),),
        cleanup=(restore("endpoints/web-ipv4"),),
    ),
    Fault(
        name="small-mtu",
        description="one node has a smaller MTU than the others",
        cause=r"packets of 1500 bytes from .* do not reach node-2",
        remedy=r"on node-2: ip link set eth0 mtu 1500",
        inject=(on("node-2", "ip link set eth0 mtu 1400"),),
        repair=(run_suggested_command(),),
        cleanup=(on("node-2", "ip link set eth0 mtu 1500"),),
        causes_outage=False,
    ),
    Fault(
        name="rp-filter",
        description="rp_filter drops packets, because the answers take another interface",
        cause=r"the kernel drops packets.*: node-\d \(eth0\)",
        remedy=r"on node-\d: sysctl .*rp_filter=2",
        inject=(route_replies_asymmetrically,),
        repair=(run_suggested_command(),),
        cleanup=(
            on_victim(
                "ip link delete eth1; sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0"
            ),
        ),
    ),
    Fault(
        name="duplicate-address",
        description="a printer has the address of a Service",
        cause=r"02:c7:1e:07:00:4d",
        remedy=r"MAC table.* change its address",
        inject=(plug_in("printer", 77, take_address(WEB)),),
        repair=(plug_in("printer", 77, f"ip address delete {WEB}/24 dev eth0"),),
    ),
    Fault(
        name="second-cluster",
        description="a second cluster on the LAN has the same pool",
        cause=r"02:c7:1e:07:00:4e",
        remedy=r"another load balancer or cluster, give it other addresses",
        inject=(plug_in("rival", 78, take_address(WEB), take_address("172.30.0.200")),),
        repair=(plug_in("rival", 78, "ip address flush dev eth0; ip address add 172.30.0.78/24 dev eth0"),),
        simulated="the other cluster's node is a host with the addresses of its VIPs",
    ),
    Fault(
        name="proxy-arp",
        description="the router answers ARP queries for all addresses",
        cause=r"02:c7:1e:07:00:01",
        remedy=r"proxy ARP|proxy_arp",
        inject=(
            plug_in(
                "gateway",
                1,
                "ip link add uplink type bridge; ip link set uplink up;"
                "ip route add 172.30.0.192/26 dev uplink;"
                "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.neigh.eth0.proxy_delay=0"
                " net.ipv4.conf.eth0.proxy_arp=1",
            ),
            on("every", "ip route add default via 172.30.0.1; ping -q -c 1 -W 1 172.30.0.1 || true"),
        ),
        repair=(plug_in("gateway", 1, "sysctl -qw net.ipv4.conf.eth0.proxy_arp=0"),),
        cleanup=(on("every", "ip route delete default"),),
    ),
    Fault(
        name="leftover-address",
        description="a node still has the address from an earlier keepalived",
        cause=r"also an address of node node-3",
        remedy=r"on node-3: ip address del 172\.30\.0\.201 dev eth0",
        inject=(on("node-3", f"ip address add {WEB}/32 dev eth0"),),
        repair=(run_suggested_command(),),
        cleanup=(on("node-3", f"ip address del {WEB}/32 dev eth0 || true"),),
        causes_outage=False,
    ),
    Fault(
        name="port-security",
        description="the switch drops the nodes' ARP answers for addresses that are not their own",
        cause=r"(no (ARP|NDP) reply from node-\d|replies reach no other node).*port security",
        remedy=r"on node-\d: tcpdump",
        inject=(
            drop_frames(*(f'iifname "node-{n}" arp saddr ip {VIPS}' for n in (1, 2, 3))),
        ),
        repair=(forward_all_frames(),),
    ),
    Fault(
        name="mld-snooping",
        description="the switch forwards no IPv6 neighbor solicitations (MLD snooping)",
        cause=r"fd00:c71e:7::200.*(no NDP reply|replies reach no).*MLD snooping",
        remedy=r"on node-\d: tcpdump",
        inject=(
            drop_frames("ip6 daddr ff02::1:ff00:0/104 icmpv6 type nd-neighbor-solicit"),
        ),
        repair=(forward_all_frames(),),
        service="web6",
    ),
    Fault(
        name="no-cable",
        description="a node has lost its network cable",
        cause=r"node-\d: (it )?is down.*cable",
        remedy=r"kubectl describe node",
        inject=(unplug_owner,),
        repair=(lambda stage: stage.lan.heal(stage.victim),),
        causes_outage=False,
    ),
)  # fmt: skip
