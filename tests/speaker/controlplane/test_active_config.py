"""Tests which pools and L2Advertisements a speaker uses when some are invalid, and what it reports.

`update` takes the pools, the L2Advertisements, the errors of undecodable objects, and the announced Services.
`in_use.ads_by_pool` has the L2Advertisements of each pool, and `condition` goes into the ConfigurationState.
`why_unusable` is the reason why the speaker is not ready.  `ad_object()` is "ad", for all pools; the
interface "^eth" makes it invalid.  A new configuration *waits*, and the old one stays in use, while an
announced Service has an address outside the new pools.  A new `ActiveConfig` stands for a restart.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from ipaddress import IPv6Network

from crier.documents.speaker_documents import Mistake
from crier.kube.model.dynamic_pools import DynamicState
from crier.kube.model.states import CONFIGURATION_ERROR, RECONCILED, UNKNOWN_ERROR, make_validity_condition
from crier.policy.dynamic_pools import resolve_pools
from speaker.controlplane.active_config import ActiveConfig
from speaker.controlplane.status.configuration_state import CONDITION
from tests.speaker.controlplane.builders import ad_object, pool_object, service

VALID = make_validity_condition(CONDITION, "")
GOOD = [pool_object("p", "10.20.30.0/24")]
OTHER = [pool_object("p", "10.20.31.0/24")]
BAD = [pool_object("p", "10.20.30.0/24"), pool_object("q", "10.20.30.128/25")]  # q is invalid: it overlaps p


def test_the_first_valid_configuration_is_used() -> None:
    config = ActiveConfig()
    config.update(GOOD, [ad_object()], [], [])
    assert list(config.in_use.pools.pools) == ["p"]
    assert (config.condition.status, config.condition.reason) == ("True", RECONCILED)


def pools(config: ActiveConfig) -> dict[str, list[str]]:
    assert config.in_use is not None
    return {name: [str(each) for each in pool.networks] for name, pool in config.in_use.pools.pools.items()}


def test_a_mistake_is_reported_and_everything_else_changes_as_usual() -> None:
    config = ActiveConfig()
    config.update(GOOD, [ad_object()], [], [])
    before = config.in_use
    config.update(BAD, [ad_object(), ad_object("second")], [], [])
    assert pools(config) == {"p": ["10.20.30.0/24"], "q": []}
    assert config.in_use is not None
    assert [ad.name for ad in config.in_use.ads_by_pool["p"]] == ["ad", "second"]
    assert (config.condition.status, config.condition.reason) == ("False", CONFIGURATION_ERROR)
    assert config.condition.message.startswith("configuration error: ")
    assert "overlaps with already defined CIDR" in config.condition.message
    config.update(OTHER, [ad_object()], [], [])
    assert config.in_use is not before
    assert config.condition == VALID


def test_the_condition_has_all_problems() -> None:
    config = ActiveConfig()
    ads = [ad_object("x", ipAddressPools=["p", "p"])]
    config.update(
        BAD, ads, [Mistake("IPAddressPool metallb-system/r: spec: Expected object", "IPAddressPool", "r")], []
    )
    assert config.condition is not None
    for expected in (
        "overlaps",
        "duplicate definition of ipAddressPools",
        "metallb-system/r: spec: Expected",
    ):
        assert expected in config.condition.message


def test_equal_objects_again_are_the_same_configuration() -> None:
    config = ActiveConfig()
    config.update(GOOD, [ad_object()], [], [])
    before = config.in_use
    config.update([pool_object("p", "10.20.30.0/24")], [ad_object()], [], [])
    assert config.in_use is before


def test_a_configuration_without_the_address_of_an_announced_service_waits() -> None:
    config = ActiveConfig()
    web = service("web", "10.20.30.1")
    config.update(GOOD, [ad_object()], [], [web])
    before = config.in_use
    config.update(OTHER, [ad_object()], [], [web])
    assert config.in_use is before
    assert config.condition.status == "False"
    assert config.condition.reason == UNKNOWN_ERROR  # no mistake in the configuration
    assert "'default/web' has not moved yet: 10.20.30.1 is in no pool" in config.condition.message
    # The controller gives the Service an address of the new pool.
    config.update(OTHER, [ad_object()], [], [service("web", "10.20.31.1")])
    assert config.in_use is not before
    assert config.condition == VALID


def test_a_waiting_configuration_can_be_taken_back() -> None:
    config = ActiveConfig()
    web = service("web", "10.20.30.1")
    config.update(GOOD, [], [], [web])
    config.update(OTHER, [], [], [web])
    config.update(GOOD, [], [], [web])
    assert config.condition == VALID


def test_the_first_configuration_does_not_wait() -> None:
    """A new control plane has no earlier configuration that it could keep."""
    config = ActiveConfig()
    config.update(OTHER, [], [], [service("web", "10.20.30.1")])
    assert config.in_use is not None


def test_there_is_no_condition_before_the_first_update() -> None:
    config = ActiveConfig()
    assert config.in_use is None
    assert config.condition is None


TYPO = pool_object("q", "192.168.1.240-250")  # the last address is incomplete


def test_a_mistake_keeps_the_last_valid_version_of_its_object() -> None:
    config = ActiveConfig()
    config.update([*GOOD, pool_object("q", "10.20.40.0/24")], [ad_object("a", interfaces=["eth0"])], [], [])
    config.update([*OTHER, TYPO], [ad_object("a", interfaces=["^eth"])], [], [])
    assert pools(config) == {"p": ["10.20.31.0/24"], "q": ["10.20.40.0/24"]}
    assert config.in_use.ads_by_pool["p"][0].interfaces == ("eth0",)
    assert config.condition.message == (
        "configuration error: "
        "q: spec.addresses[0]: invalid IP range '192.168.1.240-250': invalid end IP '250': must be "
        "ADDRESS/BITS or FIRST-LAST; write 192.168.1.240-192.168.1.250 if you mean that; "
        "a: spec.interfaces[0]: '^eth' must be the name of an interface, such as eth0, or a pattern with * "
        "and ?, such as bond*"
    )
    config.update(OTHER, [ad_object("a")], [], [])
    assert pools(config) == {"p": ["10.20.31.0/24"]}
    config.update([*OTHER, TYPO], [ad_object("a")], [], [])
    assert pools(config) == {"p": ["10.20.31.0/24"]}, "a version of a deleted object does not return"


def test_an_edit_that_moves_a_pool_into_another_one_ends_no_announcement() -> None:
    config = ActiveConfig()
    others = pool_object("a", "10.20.40.0/24")
    config.update([others, *GOOD], [ad_object()], [], [])
    moved = [others, pool_object("p", "10.20.40.0/25")]
    config.update(moved, [ad_object()], [], [service("web", "10.20.30.1")])
    assert pools(config) == {"a": ["10.20.40.0/24"], "p": ["10.20.30.0/24"]}
    config.update(moved, [ad_object()], [], [])
    assert pools(config) == {"a": ["10.20.40.0/24"], "p": []}
    swapped = [pool_object("a", "10.20.30.0/24"), pool_object("p", "10.20.40.0/25")]
    config.update(swapped, [ad_object()], [], [])
    assert pools(config) == {"a": ["10.20.30.0/24"], "p": ["10.20.40.0/25"]}


def test_after_a_restart_a_mistake_affects_only_its_object() -> None:
    config = ActiveConfig()
    config.update(
        [*GOOD, TYPO],
        [ad_object(), ad_object("b", interfaces=["^eth"])],
        [Mistake("L2Advertisement x: ?", "L2Advertisement", "x")],
        [],
    )
    assert pools(config) == {"p": ["10.20.30.0/24"]}
    assert config.in_use is not None
    assert [ad.name for ad in config.in_use.ads_by_pool["p"]] == ["ad"]
    assert not config.why_unusable


def test_a_configuration_whose_only_pool_or_only_advertisement_is_invalid_is_unusable() -> None:
    for things in ([TYPO], [ad_object()]), (GOOD, [ad_object(interfaces=["^eth"])]):
        config = ActiveConfig()
        config.update(*things, [], [])
        assert config.why_unusable
        config.update(GOOD, [ad_object()], [], [])
        assert not config.why_unusable
        config.update(*things, [], [])  # "ad" had a valid version, but the pool "q" never had one
        assert bool(config.why_unusable) is (things[0] == [TYPO]), "the previous advertisement is in use"


def test_a_speaker_that_starts_with_an_invalid_pool_names_a_service_that_it_cannot_announce() -> None:
    """`find_lost_service` returns an error for a Service from an invalid pool, if no pool has its address."""
    from_pool = {"metallb.io/ip-allocated-from-pool": "q"}
    kept = replace(service("kept", "10.20.30.1"), annotations=from_pool)
    lost = replace(service("lost", "192.168.1.240"), annotations=from_pool)
    config = ActiveConfig()
    config.update([*GOOD, pool_object("q", "192.168.1.240-192.168.1.250")], [ad_object()], [], [])
    config.update([*GOOD, TYPO], [ad_object()], [], [])
    assert config.find_lost_service([kept, lost]) == "", "the previous version is in use"
    for things, errors in (([*GOOD, TYPO], []), (GOOD, [Mistake("?", "IPAddressPool", "q")])):
        config = ActiveConfig()
        config.update(things, [ad_object()], errors, [])
        assert config.find_lost_service([kept]) == ""
        assert config.find_lost_service([kept, lost]).startswith(
            "service default/lost has 192.168.1.240 from pool q: "
        )
    config.update(GOOD, [ad_object()], [], [])
    assert config.find_lost_service([lost]) == "", "the pool was deleted on purpose"


def test_a_new_cluster_without_pools_and_one_with_bgp_only_are_usable() -> None:
    """Objects that do not exist are no mistake.  A cluster with BGP only has no L2Advertisement."""
    config = ActiveConfig()
    config.update([], [], [], [])
    assert not config.why_unusable
    config.update([*GOOD, TYPO], [], [], [])
    assert not config.why_unusable


def test_a_new_prefix_of_the_lan_waits_without_an_error_until_the_services_are_renumbered() -> None:
    # The pool has only host parts.  `update` lets its last argument add the LAN's present prefix.
    config, suffixes = ActiveConfig(), [pool_object("p", "::200-::250")]
    old = partial(resolve_pools, DynamicState({"p": IPv6Network("2001:db8:1::/64")}))
    new = partial(resolve_pools, DynamicState({"p": IPv6Network("2001:db8:2::/64")}))
    for resolve in (old, new):
        config.update(suffixes, [ad_object()], [], [service("web", "2001:db8:1::200")], resolve)
        assert (config.condition, config.why_waiting) == (VALID, "")
        assert pools(config)["p"][0].startswith("2001:db8:1:")
    config.update(suffixes, [ad_object()], [], [service("web", "2001:db8:2::200")], new)
    assert pools(config)["p"][0].startswith("2001:db8:2:")
