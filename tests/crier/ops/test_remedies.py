"""Tests the commands that people paste.

A `Remedy` is advice in words, followed by a command that `format_command` has quoted.
`Remedy.from_json_fields` splits such a text again.
"""

from __future__ import annotations

import subprocess

from crier.ops.remedies import Remedy, edit_service, format_command, kubectl_edit_command


def test_commands_that_open_an_editor() -> None:
    assert kubectl_edit_command("ipaddresspools", "m") == "kubectl -n m edit ipaddresspools"
    assert edit_service("shop/web") == "kubectl -n shop edit service web"


def test_a_name_stays_one_argument() -> None:
    name = "x;id $(id) `id` 'a' \"b\" *: kubectl get pods"
    command = format_command("printf", "%s", name)
    assert subprocess.getoutput(command) == name
    remedy = Remedy(f"print {name}", command)
    assert Remedy.from_json_fields(str(remedy), command) == remedy
