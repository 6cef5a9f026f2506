"""Tests which BGP configuration is active: of each object, the last valid version.

`peer` builds a valid BGPPeer (`tor`), each name with its own address, and `ad` a BGPAdvertisement (`ad`) for
all pools.  The only pool is `default`.  A `Fault` is (kind, name, text), and `why_unusable` the reason why
the speaker is not ready.  `since` is the last change of a spec; without it, an object is new.  `update`
replaces all objects, and `names` lists the peers with a session.  Advertisements of one pool conflict if
their `localPref` differs.  `myASN=0`, `holdTime="1s"` and `aggregationLength=40` are invalid.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from crier.kube.model.bfdprofile import BfdProfile, BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BASIC_AUTH, BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.node import Node
from crier.kube.model.pool import read_pools
from crier.kube.model.secret import Secret
from speaker.controlplane.bgp.config import ActiveBgpConfig, BgpObjects, Fault, password_secrets
from tests.speaker.controlplane.bgp.builders import ad, encode_object, peer
from tests.speaker.controlplane.builders import configuration, node, pool_object, with_labels
from tests.tools.strict import strict

POOLS = tuple(configuration().pools.pools.values())
ME = node("a")


def objects(
    *things: BgpPeerObject | BgpAdvertisementObject | BfdProfileObject | CommunityObject,
    secrets: dict[str, Secret] | None = None,
) -> BgpObjects:
    return BgpObjects(
        tuple(each for each in things if isinstance(each, BgpPeerObject)),
        tuple(each for each in things if isinstance(each, BgpAdvertisementObject)),
        tuple(each for each in things if isinstance(each, BfdProfileObject)),
        tuple(each for each in things if isinstance(each, CommunityObject)),
        secrets or {},
    )


def profile(name: str = "fast", **spec: Any) -> BfdProfileObject:
    return BfdProfileObject.decode(encode_object(name, spec))


def secret(kind: str = BASIC_AUTH, password: bytes = b"s3cret") -> dict[str, Secret]:
    return {"lb/s": Secret(namespace="lb", name="s", type=kind, data={"password": password})}


def names(config: ActiveBgpConfig, me: Node = ME) -> list[str]:
    assert config.active is not None
    return [each.name for each in config.active.peers_of(me)]


def password(config: ActiveBgpConfig) -> bytes | None:
    return config.active.peers[0].password


def update(config: ActiveBgpConfig, *things: Any, me: Node = ME, **more: Any) -> ActiveBgpConfig:
    config.update(objects(*things, **more), POOLS, me)
    return config


@pytest.fixture
def config() -> ActiveBgpConfig:
    return update(ActiveBgpConfig(), peer("x"), peer("y"), ad())


def test_the_same_objects_are_the_same_configuration(config: ActiveBgpConfig) -> None:
    before = config.active
    update(config, peer("x"), peer("y"), ad())
    assert config.active is before
    assert config.faults == ()


def test_of_two_peers_for_one_session_the_first_by_name_has_it(config: ActiveBgpConfig) -> None:
    here = {"peerAddress": "192.0.2.9"}
    others = (peer("d", **here, peerPort=1179), peer("e", **here, sourceAddress="192.0.2.8"))
    update(config, peer("b", **here), peer("c", **here), *others, ad())
    assert names(config) == ["b", "d", "e"]  # another port or source address makes another session
    why = "c: spec.peerAddress: b has the session with 192.0.2.9 from this node already"
    assert config.faults == (Fault("BGPPeer", "c", why),)
    update(config, peer("a", **here), peer("b", **here), ad())
    assert names(config) == ["a"]
    elsewhere = [{"matchLabels": {"kubernetes.io/hostname": "b"}}]
    update(config, peer("a", **here, nodeSelectors=elsewhere), peer("b", **here), ad())
    assert names(config) == ["b"]
    assert not config.faults


def test_a_second_unnumbered_peer_on_an_interface_is_a_fault(config: ActiveBgpConfig) -> None:
    update(config, *(peer(name, peerAddress="", interface="eth1") for name in "ab"), ad())
    (fault,) = config.faults
    assert fault.text.startswith("b: spec.interface: a has the session with eth1 ")


def test_every_node_reads_the_secret_of_a_peer_with_an_invalid_selector() -> None:
    invalid = {"matchLabels": {"rack": "far"}, "matchExpressions": [{"key": "row", "operator": "Near"}]}
    assert password_secrets([peer(passwordSecret={"name": "s"}, nodeSelectors=[invalid])], ME) == {"s"}


def test_the_last_valid_version_stays_and_the_error_names_object_and_field(config: ActiveBgpConfig) -> None:
    update(config, peer("x", myASN=0), peer("z"), ad())
    assert names(config) == ["x", "z"], "the other objects change as usual"
    assert config.faults == (Fault("BGPPeer", "x", "x: spec.myASN: missing local ASN"),)
    update(config, peer("x"), ad())
    assert names(config) == ["x"]
    assert not config.faults


def test_after_a_restart_only_what_is_invalid_is_ignored() -> None:
    """Otherwise a mistake would cause an outage at the next restart of the control plane."""
    late = CommunityObject.decode(encode_object("c", {"communities": [{"name": "n", "value": "?"}]}))
    config = update(
        ActiveBgpConfig(),
        peer("x", holdTime="1s"),
        peer("y"),
        peer("z", bfdProfile="bad"),
        profile("bad", minimumTtl=0, transmitInterval=300),  # 0 is invalid, and 300 the default
        ad("p", aggregationLength=40),
        ad("q"),
        late,
    )
    assert names(config) == ["y", "z"]
    assert config.active.peers[1].bfd == BfdProfile(name="bad"), "with the default for the invalid value"
    assert [each.name for each in config.active.ads_by_pool["default"]] == ["q"]
    assert {(fault.kind, fault.name) for fault in config.faults} == {
        ("BGPPeer", "x"),
        ("BFDProfile", "bad"),
        ("BGPAdvertisement", "p"),
        ("Community", "c"),
    }


def test_of_two_conflicting_advertisements_at_the_start_the_first_is_used() -> None:
    config = update(ActiveBgpConfig(), peer(), ad("p", localPref=1), ad("q", localPref=2))
    assert [each.name for each in config.active.ads_by_pool["default"]] == ["p"]
    assert "invalid local preference 2" in config.faults[0].text


def test_a_pool_that_an_aggregation_length_does_not_fit_keeps_its_routes() -> None:
    """It does not matter which of them is older: the pool or the advertisement."""
    small = strict(
        read_pools([pool_object("default", "10.20.30.0/28"), pool_object("large", "10.20.0.0/20")])
    )
    config = ActiveBgpConfig()
    old = replace(ad(aggregationLength=24), since="2026-01-01T00:00:00Z")
    config.update(objects(peer(), old, ad("new", aggregationLength=24)), small, ME)
    # A /24 is wider than the pool `default`, whose VIPs get /32 routes instead.
    assert {each.name: each.length_v4 for each in config.active.ads_by_pool["default"]} == {
        "ad": 32,
        "new": 32,
    }
    assert {name: ads[0].length_v4 for name, ads in config.active.ads_by_pool.items()} == {
        "default": 32,
        "large": 24,
    }
    assert "invalid aggregation length 24" in config.faults[0].text


def test_an_edit_that_contradicts_another_object_has_no_effect(config: ActiveBgpConfig) -> None:
    update(config, peer("x"), ad("p", localPref=1), ad("q", localPref=1))
    update(config, peer("x"), ad("p", localPref=1), ad("q", localPref=2))
    assert [each.local_pref for each in config.active.ads_by_pool["default"]] == [1, 1]
    assert "invalid local preference 2" in config.faults[0].text


def test_without_a_valid_peer_or_advertisement_bgp_is_unusable(config: ActiveBgpConfig) -> None:
    update(config, peer("x", myASN=0), ad(aggregationLength=40))
    assert not config.why_unusable, "the previous versions are in use"
    assert "missing local ASN" in update(ActiveBgpConfig(), peer("x", myASN=0), ad()).why_unusable
    assert (
        "invalid aggregation length 40"
        in update(ActiveBgpConfig(), peer(), ad(aggregationLength=40)).why_unusable
    )
    assert not update(ActiveBgpConfig(), peer("x", myASN=0), peer("y"), ad()).why_unusable
    assert not update(ActiveBgpConfig()).why_unusable


def test_an_older_object_wins_a_conflict() -> None:
    here, since = {"peerAddress": "192.0.2.9"}, "2026-01-01T00:00:00Z"
    config = update(
        ActiveBgpConfig(),
        peer("a", **here),
        replace(peer("b", **here), since=since),
        ad("p", localPref=1),
        replace(ad("q", localPref=2), since=since),
    )
    assert names(config) == ["b"]
    assert [each.name for each in config.active.ads_by_pool["default"]] == ["q"]


def test_a_peer_whose_secret_goes_keeps_its_session(config: ActiveBgpConfig) -> None:
    signed = peer("x", passwordSecret={"name": "s"})
    update(config, signed, ad())
    assert names(config) == ["x"]  # the Secret is missing, so the fixture's x, without a password, stays
    assert password(config) is None
    assert config.faults[0].text.endswith("failed to parse peer x password secret: there is no Secret 's'")
    update(config, signed, ad(), secrets=secret())
    assert password(config) == b"s3cret"
    assert not config.faults
    update(config, signed, ad(), secrets=secret("Opaque"))  # the wrong type; the last password stays
    assert password(config) == b"s3cret"
    assert "secret type mismatch" in config.faults[0].text
    assert not any("s3cret" in fault.text for fault in config.faults)


def test_an_advertisement_whose_community_goes_stays_as_it_was(config: ActiveBgpConfig) -> None:
    far = CommunityObject.decode(encode_object("c", {"communities": [{"name": "far", "value": "1:2"}]}))
    update(config, peer("x"), ad(communities=["far"]), far)
    update(config, peer("x"), ad(communities=["far"]))
    assert config.active.ads_by_pool["default"][0].communities == {1 << 16 | 2}
    assert config.faults[0].text.startswith(
        'invalid community format: far\ninvalid community "far" in BGP advertisement'
    )


def test_a_node_reads_only_the_secrets_of_its_own_peers() -> None:
    far = peer(passwordSecret={"name": "far"}, nodeSelectors=with_labels(rack="1"))
    assert password_secrets([peer(), peer(passwordSecret={"name": "near"}), far], ME) == {"near"}


def test_with_a_fault_the_last_good_objects_follow_the_nodes_labels(config: ActiveBgpConfig) -> None:
    chosen = peer("z", nodeSelectors=with_labels(rack="1"))
    update(config, peer("x"), chosen, ad())
    broken, moved = ad(aggregationLength=40), node("a", rack="1")
    update(config, peer("x"), chosen, broken, me=moved)
    assert (names(config, moved), names(config)) == (["x", "z"], ["x"])
    assert config.faults


def test_undecodable_objects_are_reported(config: ActiveBgpConfig) -> None:
    fault = Fault("BGPPeer", "w", "w: Expected int")
    config.update(objects(peer("x"), ad()), POOLS, ME, [fault])
    assert (names(config), config.faults) == (["x"], (fault,))
