"""Faults of switches, cables and other hosts on the LAN."""

from __future__ import annotations

from typing import Final

from lab.faults.fault import Fault, Step
from lab.faults.stage import Stage
from lab.faults.steps import drop_frames, follow, forward_all_frames, on, restore, serve_on
from lab.lan import NETWORK4

WEB: Final = "172.30.0.201"
VIPS: Final = "172.30.0.200-172.30.0.250"


def plug_in(name: str, number: int, *commands: str) -> Step:
    """Connect another host to the LAN, unless it is there already, and run commands on it."""

    def step(stage: Stage) -> None:
        if name not in stage.others:
            stage.others[name] = stage.lan.plug_in(name, number, routes=False)
        for command in commands:
            stage.run(name, command)

    return step


def take_address(address: str) -> str:
    """Return the command that adds an address to a host, which announces it as hosts do when they start."""
    announce = f"arping -q -U -c 2 -i eth0 -S {address} {address} || true"
    return f"ip address add {address}/{NETWORK4.prefixlen} dev eth0; {announce}"


async def lose_one_way(stage: Stage) -> None:
    """Drop all frames from the VIP's node to another one, which has the Service's only pod."""
    here = await stage.owner("web")
    there = next(name for name in stage.lan.nodes if name != here)
    stage.cluster.kubelet.pin("web", here)  # otherwise the VIP would follow the pod
    serve_on("web", there)(stage)
    drop_frames(f'iifname "{here}" oifname "{there}"')(stage)


async def lose_all(stage: Stage) -> None:
    stage.victim = await stage.owner("web")
    stage.lan.cut(stage.victim)


async def detour(stage: Stage) -> None:
    """Connect the VIP's node to the client with a second cable, and send the answers over it.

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
    return lambda stage: _run_on_victim(stage, command)


def _run_on_victim(stage: Stage, command: str) -> None:
    stage.run(stage.victim, command)


FAULTS: Final = (
    Fault(
        name="closed-port",
        broken="port 7946 is blocked on one node",
        cause=r"node-3 does not answer .* on TCP and UDP port 7946",
        remedy=r"open TCP and UDP port 7946 on node-3",
        make=(drop_frames('oifname "node-3" udp dport 7946', 'oifname "node-3" tcp dport 7946'),),
        mend=(forward_all_frames(),),
        cuts_off=False,
    ),
    Fault(
        name="one-way-loss",
        broken="the packets from one node to another get lost, those back arrive",
        cause=r"packets from node-\d do not reach node-\d.*switch port",
        remedy=r"on node-\d: tcpdump",
        make=(lose_one_way,),
        mend=(forward_all_frames(),),
        clean=(restore("endpoints/web-ipv4"),),
    ),
    Fault(
        name="small-mtu",
        broken="one node has a smaller MTU than the others",
        cause=r"packets of 1500 bytes from .* do not reach node-2",
        remedy=r"on node-2: ip link set eth0 mtu 1500",
        make=(on("node-2", "ip link set eth0 mtu 1400"),),
        mend=(follow(),),
        clean=(on("node-2", "ip link set eth0 mtu 1500"),),
        cuts_off=False,
    ),
    Fault(
        name="rp-filter",
        broken="rp_filter drops packets, because the answers take another interface",
        cause=r"the kernel drops packets.*: node-\d \(eth0\)",
        remedy=r"on node-\d: sysctl .*rp_filter=2",
        make=(detour,),
        mend=(follow(),),
        clean=(
            on_victim(
                "ip link delete eth1; sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0"
            ),
        ),
    ),
    Fault(
        name="duplicate-address",
        broken="a printer has the address of a Service",
        cause=r"02:c7:1e:07:00:4d",
        remedy=r"MAC table.* change its address",
        make=(plug_in("printer", 77, take_address(WEB)),),
        mend=(plug_in("printer", 77, f"ip address delete {WEB}/24 dev eth0"),),
    ),
    Fault(
        name="second-cluster",
        broken="a second cluster on the LAN has the same pool",
        cause=r"02:c7:1e:07:00:4e",
        remedy=r"another load balancer or cluster, give it other addresses",
        make=(plug_in("rival", 78, take_address(WEB), take_address("172.30.0.200")),),
        mend=(plug_in("rival", 78, "ip address flush dev eth0; ip address add 172.30.0.78/24 dev eth0"),),
        simulated="the other cluster's node is a host with the addresses of its VIPs",
    ),
    Fault(
        name="proxy-arp",
        broken="the router answers ARP queries for all addresses",
        cause=r"02:c7:1e:07:00:01",
        remedy=r"proxy ARP|proxy_arp",
        make=(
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
        mend=(plug_in("gateway", 1, "sysctl -qw net.ipv4.conf.eth0.proxy_arp=0"),),
        clean=(on("every", "ip route delete default"),),
    ),
    Fault(
        name="leftover-address",
        broken="a node still has the address from an earlier keepalived",
        cause=r"also an address of node node-3",
        remedy=r"on node-3: ip address del 172\.30\.0\.201 dev eth0",
        make=(on("node-3", f"ip address add {WEB}/32 dev eth0"),),
        mend=(follow(),),
        clean=(on("node-3", f"ip address del {WEB}/32 dev eth0 || true"),),
        cuts_off=False,
    ),
    Fault(
        name="port-security",
        broken="the switch drops the nodes' ARP answers for addresses that are not their own",
        cause=r"(no answer from node-\d|replies reach no other node).*port security",
        remedy=r"on node-\d: tcpdump",
        make=(
            drop_frames(*(f'iifname "node-{n}" arp saddr ip {VIPS}' for n in (1, 2, 3))),
        ),
        mend=(forward_all_frames(),),
    ),
    Fault(
        name="mld-snooping",
        broken="the switch forwards no IPv6 neighbor solicitations (MLD snooping)",
        cause=r"fd00:c71e:7::200.*(no answer|replies reach no).*MLD snooping",
        remedy=r"on node-\d: tcpdump",
        make=(
            drop_frames("ip6 daddr ff02::1:ff00:0/104 icmpv6 type nd-neighbor-solicit"),
        ),
        mend=(forward_all_frames(),),
        service="web6",
    ),
    Fault(
        name="no-cable",
        broken="a node has lost its network cable",
        cause=r"node-\d: (answers on no port|is down).*cable",
        remedy=r"kubectl describe node",
        make=(lose_all,),
        mend=(lambda stage: stage.lan.heal(stage.victim),),
        cuts_off=False,
    ),
)  # fmt: skip
