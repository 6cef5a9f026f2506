"""Checks the slow link and its bulk transfer on a LAN without programs."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.errors import LabError
from lab.host import netns
from lab.wires import RATE, check_inside, fill_queue
from tests.lab.lans import open_lan, reaches
from tests.tools.waiting import eventually

pytestmark = pytest.mark.netns

QUEUE = 0.2


def read_qdisc(lan):
    return json.loads(netns.run("tc", "-n", lan.switch, "-json", "-s", "qdisc", "show", "dev", "node-1"))[0]


@pytest.mark.system
@pytest.mark.long
def test_a_transfer_fills_the_queue_and_leaves_an_ordinary_link(tmp_path):
    with open_lan(tmp_path) as (lan, _, _), ThreadPoolExecutor(1) as pool:
        lan.limit_frames()
        for attempt in eventually():
            with attempt:
                transfer, backlog = pool.submit(fill_queue, lan, "node-1", QUEUE, 1.5), 0
                while not transfer.done():
                    backlog = max(backlog, read_qdisc(lan)["backlog"])
                transfer.result()
                assert backlog == pytest.approx(RATE * QUEUE, rel=0.1)
        assert read_qdisc(lan)["kind"] == "noqueue"
        assert reaches(lan.client, lan.nodes["node-1"].ipv4)


def test_a_client_notices_that_it_is_on_another_host(tmp_path):
    with open_lan(tmp_path) as (lan, _, _):
        netns.inside(lan.client.netns, lambda: check_inside(lan.client))
        with pytest.raises(LabError, match="not inside"):
            netns.inside(lan.control_plane.netns, lambda: check_inside(lan.client))
