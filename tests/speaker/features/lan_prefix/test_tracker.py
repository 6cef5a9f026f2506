"""Tests which prefixes count as advertised, with simulated routers.

When a further prefix appears, the node runs a *check*: it sends two (`SOLICITATIONS`) router solicitations,
4 s apart.  A prefix that the replies do not refresh is *stale*, and leaves `tracker.advertised`.  `update`
takes the time of each prefix's last refresh, and returns whether to solicit now.
"""

from __future__ import annotations

from ipaddress import IPv6Network

from speaker.features.lan_prefix.tracker import SOLICITATION_INTERVAL, SOLICITATIONS, PrefixTracker

OLD, NEW = IPv6Network("2001:db8:1::/64"), IPv6Network("2001:db8:2::/64")


class Lan:
    """A node whose only prefix is `OLD`."""

    def __init__(self):
        self.tracker, self.now, self.solicitations = PrefixTracker(), 100.0, 0
        self.refreshed = {OLD: 99.0}
        assert self.run() == {OLD}

    def run(self, *, advertised=(), solicited=()):
        """Advertise prefixes once, and then run for 15 s while routers reply with `solicited`."""
        self.refreshed = self.refreshed | dict.fromkeys(advertised, self.now)
        for _ in range(15):
            self.now += 1
            if self.tracker.update(self.refreshed, self.now):
                self.solicitations += 1
                self.refreshed = self.refreshed | dict.fromkeys(solicited, self.now)
        return self.tracker.advertised


def test_a_prefix_that_is_no_longer_refreshed_is_stale_until_it_returns():
    lan = Lan()
    assert lan.run(advertised=[NEW], solicited=[NEW]) == {NEW}
    assert lan.run(advertised=[NEW]) == {NEW}
    assert lan.solicitations == SOLICITATIONS
    assert lan.run(advertised=[OLD], solicited=[OLD]) == {OLD}


def test_two_routers_that_advertise_in_turn_cause_one_check():
    lan = Lan()
    for prefix in (NEW, OLD, NEW):
        assert lan.run(advertised=[prefix], solicited=[OLD, NEW]) == {OLD, NEW}
    assert lan.solicitations == SOLICITATIONS


def test_a_single_stray_advertisement_displaces_no_prefix():
    assert Lan().run(advertised=[NEW], solicited=[OLD]) == {OLD}


def test_without_a_reply_the_last_advertisement_counts():
    assert Lan().run(advertised=[NEW]) == {NEW}


def test_a_stale_prefix_does_not_return_when_its_successor_is_withdrawn():
    lan = Lan()
    lan.run(advertised=[NEW], solicited=[NEW])
    del lan.refreshed[NEW]
    assert lan.run() == set()


def test_a_router_has_the_whole_interval_to_reply():
    tracker = PrefixTracker()
    solicited_at = [now for now in range(20) if tracker.update({OLD: 0.0, NEW: 0.0}, now)]
    assert solicited_at == [0, SOLICITATION_INTERVAL]
