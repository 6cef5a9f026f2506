"""The progress line keeps out of another program's prompt."""

import io

import trio

from crier_cli.common.command import show_progress
from crier_cli.common.progress import LINE, SHOW_AFTER


async def test_a_paused_line_is_erased_and_returns_later(autojump_clock, nursery):
    line, terminal = LINE, io.StringIO()
    nursery.start_soon(show_progress, terminal)
    await trio.sleep(2 * SHOW_AFTER)
    with line.paused():
        terminal.write("Password: ")
        await trio.sleep(60)
        assert terminal.getvalue().endswith(" \rPassword: ")
    await trio.sleep(1)
    assert terminal.getvalue().endswith("waiting for the Kubernetes API")
