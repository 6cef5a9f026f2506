"""Tests the decoders with the inputs that the fuzzer has stored, and with some new ones.

`FUZZER.targets` has a function for each decoder.  `load` returns its stored inputs, each with the kind of
result that it had.  `outcome` decodes one input, and `some` tries random mutations; both fail on any
exception but the decoder's own.
"""

from __future__ import annotations

import pytest

from tests.memberlist import fuzz


@pytest.mark.parametrize("name", fuzz.FUZZER.targets)
def test_each_input_of_the_corpus_ends_as_recorded(name: str) -> None:
    corpus = fuzz.FUZZER.load(name)
    assert len(corpus) >= 3, "a corpus that is not found would prove nothing"
    for expected, data in corpus:
        kind, _ = fuzz.FUZZER.outcome(name, data)
        assert kind == expected, data.hex()


@pytest.mark.parametrize("name", fuzz.FUZZER.targets)
def test_some_new_inputs_are_decoded_or_an_error(name: str) -> None:
    fuzz.FUZZER.some(name, 300)
