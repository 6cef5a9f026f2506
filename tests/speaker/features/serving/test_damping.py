"""The memory of `BrokenPorts`, which does not learn that a Service was deleted."""

from crier.inspect.move_tests import Tally
from speaker.features.serving.cases import Port
from speaker.features.serving.damping import MAX_BROKEN_PORTS, BrokenPorts


def test_the_oldest_broken_port_is_forgotten_at_the_limit():
    broken = BrokenPorts()
    ports = [Port("192.0.2.1", 1 + index) for index in range(MAX_BROKEN_PORTS + 1)]
    for port in ports:
        broken.note(port, Tally(tries=1, failures=1), now=0)
    assert broken.omit(ports, now=0) == ports[:1]
