"""Tests that a pass does no work for the Services whose writes wait, as after the creation of thousands."""

from unittest.mock import Mock

from tests.allocator.placement.world import World


def test_a_service_without_a_node_is_tried_once_after_a_change_of_the_nodes():
    world = World()
    world.configure(announced=False)
    for number in range(1, 21):
        world.allocate(f"s{number}", f"10.20.30.{number}")
    world.configure(announced=False)
    world.placement._place_late = tries = Mock(wraps=world.placement._place_late)
    for _ in range(5):
        world.run_pass(blocked=frozenset({"default/s1"}))
    assert tries.call_count == 19
    world.run_pass()
    assert tries.call_count == 20


def test_a_full_queue_of_writes_is_not_copied():
    world, backlog = World(), Mock(spec=["__contains__"])  # no set: a union would fail
    world.configure()
    assert world.placement.take_writes(world.services, backlog, 0, world.now) == []
