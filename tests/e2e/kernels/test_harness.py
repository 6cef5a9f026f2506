"""Tests two helpers of the tests that load Crier's BPF program in virtual machines.

`read_report` gets the emulator's exit status (None if it hung) and console.  The guest prints `BEGINS` before
it first uses BPF, so an earlier failure is the emulator's.  `read_effort` returns the instructions that the
BPF verifier has processed, and the bytes of stack.
"""

from __future__ import annotations

import struct

import pytest

from tests.e2e.kernels.effort import read_effort
from tests.e2e.kernels.machine import BEGINS, REPORT, EmulatorFailed, GuestFailed, read_report


@pytest.mark.parametrize(
    ("status", "console", "blamed"),
    [
        (0, "Kernel panic - not syncing: IO-APIC + timer doesn't work!", EmulatorFailed),
        (None, "", EmulatorFailed),
        (-11, BEGINS, EmulatorFailed),  # SIGSEGV of the emulator
        (0, f"{BEGINS}\nKernel panic - not syncing: Fatal exception", GuestFailed),
        (-6, f"{BEGINS}\nKernel panic - not syncing: Fatal exception", GuestFailed),  # the panic counts
        (0, f"{BEGINS}\nTimeoutError: nothing arrives", GuestFailed),
        (None, BEGINS, GuestFailed),
    ],
)
def test_a_crash_of_the_emulator_is_not_blamed_on_the_program(status, console, blamed):
    with pytest.raises(blamed):
        read_report(status, console)


def test_a_report_that_the_kernel_refused_the_program_is_no_crash():
    assert read_report(0, f'{BEGINS}\n{REPORT}{{"refusal": "no"}}\nPower down') == {"refusal": "no"}


@pytest.mark.parametrize(
    ("line", "stack"), [("100+90+10+0", 128 + 96), ("100+10+40+40", 128 + 64 + 64), ("max 208", 208)]
)
def test_the_stack_is_that_of_the_deepest_chain_of_calls(line, stack):
    """Function 0 calls 1 and 2, and 2 calls 3.  `line` has the stack of each, which is rounded up to 32.

    Newer kernels print the total instead, as "max".
    """

    def call(distance):
        return struct.pack("<BB2xi", 0x85, 0x10, distance)  # BPF_CALL of a function of the program

    leave = struct.pack("<B7x", 0x95)  # BPF_EXIT
    program = b"".join([call(2), call(2), leave, leave, call(1), leave, leave])
    assert read_effort(f"stack depth {line}\nprocessed 77 insns (limit 1000000)", program) == (77, stack)
