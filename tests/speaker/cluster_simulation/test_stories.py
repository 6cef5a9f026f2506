"""Whole clusters in virtual time: stories that once broke a promise, and random ones."""

from __future__ import annotations

import os

import pytest

from tests.speaker.cluster_simulation import shrinking
from tests.speaker.cluster_simulation.runner import Failure, run_story
from tests.speaker.cluster_simulation.site import Site
from tests.speaker.cluster_simulation.stories import Event, Kind, Story, draw_story
from tests.tools.extended import extended

FIRST = int(os.environ.get("CRIER_FIRST_SEED", "0"))
SEEDS = range(FIRST, FIRST + 400)
STORIES = {
    "a node dies": Story(Site(), (Event(8, Kind.POWER_OFF, 60, (1,), delay=5),)),
    "a node pauses": Story(Site(), (Event(8, Kind.PAUSE, 3.5, (1,)),)),
    "a node pauses for longer than the wait": Story(Site(), (Event(8, Kind.PAUSE, 35, (1,)),)),
    "the switch reboots": Story(Site(), (Event(8, Kind.SWITCH_REBOOT, 12),)),
    "the switch reboots beside other guests": Story(
        Site(has_guests=True), (Event(8, Kind.SWITCH_REBOOT, 12),)
    ),
    "the switch of twelve nodes on six hosts reboots": Story(
        Site(size=12, nodes_per_host=2, services=(tuple(range(12)),)), (Event(8, Kind.SWITCH_REBOOT, 12),)
    ),
    "the switch fails until gossip has forgotten all nodes": Story(
        Site(), (Event(8, Kind.SWITCH_REBOOT, 66),)
    ),
    "a port returns late": Story(Site(), (Event(8, Kind.SWITCH_REBOOT, 12, (1,), delay=7),)),
    "a hiccup follows a reboot": Story(
        Site(), (Event(8, Kind.POWER_OFF, 10, (1,), delay=5), Event(50.3, Kind.PAUSE, 0.4, (1,)))
    ),
    "a node reboots with the switch": Story(
        Site(), (Event(8, Kind.SWITCH_REBOOT, 20), Event(8, Kind.POWER_OFF, 10, (1,), delay=15))
    ),
    "a node reboots faster than a raised wait": Story(
        Site(wait=30), (Event(8, Kind.POWER_OFF, 15, (1,), delay=5),)
    ),
    "the only pod returns late": Story(
        Site(pod_start=70, services=((1,),)), (Event(8, Kind.POWER_OFF, 15, (1,), delay=5),)
    ),
    "half of the nodes die": Story(Site(size=4), (Event(8, Kind.POWER_OFF, 130, (1, 2), delay=5),)),
    "the network splits evenly": Story(Site(size=4), (Event(8, Kind.SPLIT, 20, (1, 2)),)),
    "a node hangs": Story(Site(), (Event(8, Kind.HANG, 12, (1,)),)),
    "the only backup hangs during a whole reboot": Story(
        Site(size=2, services=((0, 1), (0, 1), (0, 1))),
        (Event(8.3, Kind.HANG, 23, (1,)), Event(15.5, Kind.POWER_OFF, 9.6, (0,), delay=6.5)),
    ),
    "the switch fails for longer than the prompts last": Story(
        Site(services=((0, 1, 2),) * 3),
        (Event(8, Kind.POWER_OFF, 160, (1,), delay=5), Event(13.2, Kind.SWITCH_REBOOT, 120)),
    ),
    "a node returns without its speaker": Story(Site(), (Event(8, Kind.POWER_OFF, 15, (1,), delay=160),)),
    "a witness restarts during a death, and the node returns without its speaker": Story(
        Site(), (Event(8, Kind.POWER_OFF, 75, (0,), delay=160), Event(40, Kind.UPGRADE, 5, (2,)))
    ),
    "pauses repeat between two outages of the LAN": Story(
        Site(),
        (
            Event(8, Kind.SWITCH_REBOOT, 10),
            *(Event(30 + 12 * number, Kind.PAUSE, 4.5, (number % 2,)) for number in range(4)),
            Event(90, Kind.SWITCH_REBOOT, 10),
        ),
    ),
    "a node reboots within seconds": Story(Site(), (Event(8, Kind.POWER_OFF, 2.3, (1,), delay=3.8),)),
    "a node pauses on the small side of a split": Story(
        Site(size=5), (Event(8.5, Kind.PAUSE, 2.1, (1,)), Event(8.5, Kind.SPLIT, 30, (1, 2)))
    ),
    "two of four nodes are off, after another death": Story(
        Site(size=4),
        (Event(8, Kind.POWER_OFF, 9, (0,), delay=7), Event(23, Kind.POWER_OFF, 15, (0, 2), delay=9)),
    ),
    "the switch returns together with the pods, after a long outage of the last two nodes": Story(
        Site(has_gateway=False),
        (Event(8.5, Kind.POWER_OFF, 22, (0,), delay=13.5), Event(16.5, Kind.SWITCH_REBOOT, 63.35)),
    ),
    "a node hears nothing while another speaker restarts": Story(
        Site(), (Event(8.4, Kind.UPGRADE, 3.1, (2,)), Event(11.4, Kind.DEAF, 4.5, (1,)))
    ),
    "a node dies just after its return": Story(
        Site(),
        (Event(11.54, Kind.SPLIT, 18.1, (2,)), Event(29.76, Kind.POWER_OFF, 33.6, (2,), delay=8.5)),
        seed=5,
    ),
    "a node pauses while another one is not heard": Story(
        Site(), (Event(8.31, Kind.MUTE, 15.4, (1,)), Event(13.2, Kind.PAUSE, 8.9, (0,))), seed=40316
    ),
    "two of three nodes pause, and then one is cut off": Story(
        Site(),
        (
            Event(8.76, Kind.PAUSE, 3.8, (1,)),
            Event(10.51, Kind.PAUSE, 1.9, (0,)),
            Event(13.55, Kind.SPLIT, 3.1, (0,)),
        ),
        seed=41140,
    ),
    "a node dies just after its return, which only one witness notices": Story(
        Site(),
        (Event(11.54, Kind.SPLIT, 18.1, (2,)), Event(29.76, Kind.POWER_OFF, 33.6, (2,), delay=8.5)),
        seed=4,
    ),
    "three of four nodes fail at once, each for another reason": draw_story(41566),
    "a node hangs just after an outage of the LAN": draw_story(42219),
    "a new speaker hears a node between its hang and its death": draw_story(50058),
    "a node returns and dies again while a witness is off": draw_story(50155),
    "a node boots within a hiccup, and its speaker is late": Story(
        Site(), (Event(8.1, Kind.POWER_OFF, 2.2, (1,), delay=160),), seed=101144
    ),
    "a node dies just before most witnesses restart": draw_story(103015),
    "one node stays cut off after an outage of the network": draw_story(103497),
    "a node is cut off while the only other peer boots": draw_story(105260),
    "the last node pauses while it has no majority": draw_story(106621),
    "a node pauses just before the others wake up": draw_story(108297),
    "a node misses its majority only because the witness pauses": draw_story(108490),
    "the roll call notices an outage before gossip does": draw_story(108450),
    "a witness pauses while a node returns and fails again": draw_story(111426),
    "only a witness that then pauses notices a short return": draw_story(112760),
    "a new speaker sees only the second of two pauses": draw_story(115104),
    "a node wakes up and hears nothing": draw_story(116634),
    "a node returns and dies while the controller is down": draw_story(117358),
    "a node dies just after a pause that was longer than the wait": draw_story(119790),
    "two of five nodes are split off for a second": draw_story(140452),
    "all nodes are off": Story(Site(), (Event(8, Kind.POWER_OFF, 61, (0, 1, 2), delay=5),)),
}


def check(story):
    if failure := run_story(story):
        story, failure = shrinking.shrink(story, failure)
        pytest.fail(f"seed {story.seed}\n{story}\n{failure}", pytrace=False)


@pytest.mark.parametrize("name", STORIES)
def test_the_promises_hold_if(name):
    failure = run_story(STORIES[name])
    assert failure is None, f"\n{STORIES[name]}\n{failure}"


@pytest.mark.parametrize("seed", [*SEEDS[:10], *map(extended, SEEDS[10:])])
def test_the_promises_hold_in_a_random_story(seed):
    check(draw_story(seed))


def test_a_story_has_the_same_timeline_each_time():
    first, second = [], []
    run_story(STORIES["a node dies"], first.append)
    run_story(STORIES["a node dies"], second.append)
    assert first == second
    assert any("is reset by" in line for line in first)


def test_a_failing_story_shrinks_to_its_essential_event(monkeypatch):
    failure, hang = Failure("oracle", 0.0, ""), Event(8, Kind.HANG, 12, (1,))
    monkeypatch.setattr(shrinking, "run_story", lambda story: failure if hang in story.events else None)
    story = Story(Site(size=20, has_guests=True), (hang, Event(9, Kind.SPLIT, 5, (7,))))
    assert shrinking.shrink(story, failure) == (Story(Site(), (hang,)), failure)
