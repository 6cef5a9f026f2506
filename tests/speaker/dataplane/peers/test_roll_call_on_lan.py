"""Two real data planes, `a` and `b`, and their gateway."""

import pytest

from speaker.ipc.messages import Members
from tests.speaker.lan import lan
from tests.speaker.running import dataplane
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.netns


@pytest.mark.parametrize("gateway_address", ["10.77.0.3", "fe80::1"])
def test_the_gateways_reply_lets_one_of_two_nodes_give_the_other_up(tmp_path, gateway_address):
    settings = {"gossip": True, "environ": {"CRIER_CONNECTION_WAIT": "2"}}
    with lan(["a", "b", "gateway"]) as (a, b, gateway):
        gateway.ip("address", "add", "fe80::1/64", "dev", "eth0")
        a.ip("route", "add", "default", "via", gateway_address, "dev", "eth0")
        with (
            dataplane(a, tmp_path / "a", **settings) as survivor,
            dataplane(b, tmp_path / "b", **settings) as other,
        ):
            for each in (survivor, other):
                each.set_vips({"address": "10.77.0.100", "candidates": ["b", "a"]}, seeds=(a.ipv4, b.ipv4))
            wait_until(lambda: survivor.vip("10.77.0.100")["owner"] == "b")
            b.ip("link", "set", "eth0", "down")
            wait_until(
                lambda: [each["state"] for each in survivor.reports(Members)[-1]["absences"]] == ["dead"]
            )
            assert {each["own_side"] for each in survivor.reports(Members)} == {"connected"}
