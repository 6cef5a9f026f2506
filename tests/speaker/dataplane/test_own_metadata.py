"""Tests what a speaker publishes in its gossip metadata about faults of its own node.

`unable` has the IDs of the networks on which no interface works, and `missing` those whose L2Advertisement
names only interfaces that the node never had.  A `Vip` is (address, Services, candidates); a single tier
makes all candidates equally good.  With `in_subnet`, only an interface in the VIP's subnet may respond.
Until the BPF program is `ready` (`ConnectionRules`), a node says `LACKS_KUBE_PROXY`: it cannot serve now.
"""

from __future__ import annotations

import trio

from memberlist import Config
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc import messages
from speaker.ipc.messages import ConnectionRules, DesiredState, KubeProxyState, PublishProfile, Vip
from tests.speaker.ownership_helpers import VIP

LAN = 7  # a network ID


def start() -> DataPlane:
    """Return the data plane of node a, which has no interface."""
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    plane.ownership.handle_first_contact(trio.current_time())  # before that, it may take no VIP
    return plane


async def send(plane: DataPlane, *vips: Vip) -> None:
    frame = messages.encode(DesiredState(1, vips))
    await plane.handle(messages.decode_from_controlplane(frame[messages.HEADER :]))


def published(plane: DataPlane) -> member_metadata.MemberMetadata:
    return member_metadata.decode(plane.gossip._delegate.metadata)


async def test_a_node_that_has_left_a_subnet_takes_no_vip_while_it_learns_that_it_is_no_candidate(
    autojump_clock: object,
) -> None:
    """The second state clears `unable`.  Node a must not use that moment to take the VIP."""
    plane = start()
    await send(plane, Vip(VIP, (), ("a", "b"), interfaces=None, network_id=LAN, tiers=(2,), in_subnet=True))
    assert published(plane).unable == (LAN,)
    await trio.sleep(1.0)
    await send(plane, Vip(VIP, (), ("b",), interfaces=None, network_id=LAN, tiers=(1,), in_subnet=True))
    # The version grows whenever a speaker starts to respond.
    assert plane.ownership.record(VIP).version == 0, "it has never responded"
    assert published(plane).unable == ()


async def test_a_node_says_that_it_never_had_the_interface_of_an_advertisement() -> None:
    plane = start()
    plane.l2.subnets = Subnets(links=frozenset({"eth0"}))
    plane._on_links_changed()
    named = {1: ("net1",), 2: ("net1", "eth*"), 3: None}
    await send(
        plane,
        *(
            Vip(f"192.0.2.{key}", (), ("a", "b"), interfaces=names, network_id=key, tiers=(2,))
            for key, names in named.items()
        ),
    )
    # `eth*` matches eth0, and None means all.  Without `in_subnet`, `unable` needs an interface that failed.
    assert (published(plane).missing, published(plane).unable) == ((1,), ())


async def test_a_node_says_that_its_kube_proxy_has_failed_also_by_the_flag_that_older_speakers_read() -> None:
    plane = start()
    await plane.handle(KubeProxyState(works=False, has_failed=True))
    assert Ability.LACKS_KUBE_PROXY | Ability.KUBE_PROXY_FAILED in Ability(published(plane).abilities)


async def test_a_node_says_that_it_can_serve_only_when_its_bpf_program_is_ready() -> None:
    plane = start()
    await plane.handle(KubeProxyState(works=True, has_failed=False))
    for is_ready, said in ((False, Ability.LACKS_KUBE_PROXY), (True, Ability.HAS_KUBE_PROXY)):
        await plane.handle(ConnectionRules(ready=is_ready, keeps=is_ready, spreads=False))
        about_kube_proxy = Ability.HAS_KUBE_PROXY | Ability.LACKS_KUBE_PROXY | Ability.KUBE_PROXY_FAILED
        assert published(plane).abilities & about_kube_proxy == said


async def test_a_speaker_publishes_its_profile() -> None:
    plane = start()
    await plane.handle(PublishProfile(2**32 - 1))
    assert published(plane).profile == 2**32 - 1


def test_missing_interfaces_do_not_make_the_metadata_too_long() -> None:
    numbers = tuple(range(1 << 31, (1 << 31) + member_metadata.MAX_UNABLE))
    macs = (bytes(6),) * member_metadata.MAX_MACS
    # All lists at their limits.  `numbers` is `unable`, which must survive the limit of 512 bytes.
    full = member_metadata.MemberMetadata(
        macs, numbers, unheard=numbers[:4], cut_off=numbers[:4], missing=numbers[:32]
    )
    encoded = member_metadata.encode(full)
    assert len(encoded) <= 512
    decoded = member_metadata.decode(encoded)
    assert decoded.unable == numbers
    assert len(decoded.missing) < len(full.missing)
