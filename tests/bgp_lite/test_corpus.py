"""Tests the decoders with the inputs that the fuzzer has stored, and with some new ones.

`FUZZER.targets` has a function for each decoder.  `load` returns its stored inputs, each with the kind of
result that it had.  `outcome` decodes one input, and `some` tries random mutations; both fail on any
exception but the decoder's own.  `fuzz.ROUTERS` has OPENs that were recorded from FRR, BIRD and GoBGP.
"""

from __future__ import annotations

import pytest

from bgp_lite.wire.messages import Open
from tests.bgp_lite import fuzz


@pytest.mark.parametrize("name", fuzz.FUZZER.targets)
def test_kept_inputs_have_the_same_result(name: str) -> None:
    corpus = fuzz.FUZZER.load(name)
    assert len(corpus) >= 2, "a corpus that is not found would prove nothing"
    for expected, data in corpus:
        kind, _ = fuzz.FUZZER.outcome(name, data)
        assert kind == expected, data.hex()


@pytest.mark.parametrize("name", fuzz.FUZZER.targets)
def test_new_inputs_are_decoded_or_refused(name: str) -> None:
    fuzz.FUZZER.some(name, 300)


def test_the_opens_of_real_routers_are_understood() -> None:
    # `_read` decodes chunks of a TCP stream; the first item of its result is the list of messages.
    frr, bird, gobgp = (fuzz._read([encoded])[0][0] for encoded in fuzz.ROUTERS)
    for message, hold in ((frr, 9), (bird, 240), (gobgp, 9)):
        assert isinstance(message, Open)
        assert (message.real_asn, message.hold_time) == (65000, hold)
        assert len(message.capabilities.families) == 2
        assert message.capabilities.route_refresh
        assert message.capabilities.graceful_restart is not None
    assert isinstance(frr, Open)
    assert isinstance(bird, Open)
    assert isinstance(gobgp, Open)
    assert frr.capabilities.graceful_restart.notification  # type: ignore[union-attr]
    assert frr.capabilities.extended_message
    assert bird.capabilities.enhanced_refresh
    assert gobgp.capabilities.extended_next_hop
    assert (frr.capabilities.hostname, bird.capabilities.hostname) == ("vm", "")
