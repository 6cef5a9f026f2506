"""Tests that `excludel2.yaml` means the same as in MetalLB, in the forms in which people save it.

The file has regular expressions for the interfaces on which no VIP is announced.
"""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from crier.ops.settings.flags import SettingsError
from speaker.dataplane.main import read_excluded
from speaker.excluded_interfaces import read_patterns_in_child
from tests.tools.extended import extended

NAMES = ("docker0", "cbr0", "eth0", "cali123", "lxc1", "tunl0")
KEY = "announcedInterfacesToExclude"
OTHER_FORMS = ("BOM and CRLF", "UTF-16")


def save(directory, text, form):
    forms = {
        "plain": text.encode(),
        "BOM and CRLF": codecs.BOM_UTF8 + text.replace("\n", "\r\n").encode(),
        "UTF-16": text.encode("utf-16"),
    }
    (file := directory / "excludel2.yaml").write_bytes(forms[form])
    return file


def names_excluded_by(file: Path) -> list[str]:
    excluded = read_excluded(file)
    return [name for name in NAMES if name in excluded]


@pytest.mark.parametrize(
    ("text", "excluded"),
    [
        ("", []),
        ("# only a comment\n", []),
        (f"{KEY}:\n", []),
        (f"{KEY}:\n# - ^docker.*\n# - ^cbr.*\n", []),
        (f"{KEY}: []\n", []),
        ("foo: bar\n", []),
        (f"{KEY}:\n- ^docker.*   # Docker\n- ^cbr.*      # kubenet\n", ["docker0", "cbr0"]),
        (f'{KEY}: ["^docker.*", "^cbr.*"]\n', ["docker0", "cbr0"]),
        (f"{KEY}:\n  - '^docker[0-9]\\z'\n", ["docker0"]),
        (f"{KEY}:\n- '^(?i)DOCKER'\n", ["docker0"]),
        (f"{KEY}:\n- '^cali[[:alnum:]]+'\n", ["cali123"]),
        (f"{KEY}:\n- 123\n- ^cbr\n", ["cbr0", "cali123"]),  # a number counts as text
        (f"---\n{KEY}:\n- ^docker\n---\nfoo: bar\n", ["docker0"]),  # only the first document counts
        (f"{KEY.lower()}:\n- ^docker\n", ["docker0"]),  # Go ignores the case of keys
        (f"{KEY}:\n- ^docker\n-\n", list(NAMES)),  # an empty pattern matches every name
    ],
)
@pytest.mark.parametrize("form", ["plain", *map(extended, OTHER_FORMS)])  # `make test` skips `extended`
def test_the_file_means_what_it_means_in_metallb(tmp_path, text, excluded, form):
    assert names_excluded_by(save(tmp_path, text, form)) == excluded


@pytest.mark.parametrize("form", OTHER_FORMS)
def test_the_file_may_be_saved_on_windows(tmp_path, form):
    assert names_excluded_by(save(tmp_path, f"{KEY}:\n- ^docker\n- ^cbr\n", form)) == ["docker0", "cbr0"]


def test_without_a_file_nothing_is_excluded(tmp_path: Path) -> None:
    assert names_excluded_by(tmp_path / "none") == []


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (f"{KEY}: ^lo$", f"{KEY}: a list of regular expressions is required"),
        (f"{KEY}: {{a: b}}", f"{KEY}: a list of regular expressions is required"),
        (
            f"{KEY}:\n- a: b",
            f"{KEY}: element 1: \"{{'a': 'b'}}\" is not a regular expression; put it in quotes",
        ),
        ("- ^docker", f"the first line must be `{KEY}:`"),
        ("[", "while parsing"),
        (f'{KEY}: ["("]', f"{KEY}: '(' is not a regular expression"),
    ],
)
def test_an_invalid_file_is_one_line_that_names_the_field(tmp_path: Path, text: str, why: str) -> None:
    file = tmp_path / "excludel2.yaml"
    file.write_text(text)
    with pytest.raises(SettingsError) as caught:
        read_patterns_in_child(file)
    assert str(caught.value).startswith(f"{file}: ")
    assert why in str(caught.value)
    assert "\n" not in str(caught.value)


def test_a_child_process_reads_the_same_and_sees_each_change(tmp_path: Path) -> None:
    """The child saves the speaker the memory for PyYAML."""
    file = tmp_path / "excludel2.yaml"
    assert read_patterns_in_child(file) == []
    file.write_text("announcedInterfacesToExclude: [^veth, 7]")
    assert read_patterns_in_child(file) == ["^veth", "7"]
    file.write_text("announcedInterfacesToExclude: veth")
    with pytest.raises(SettingsError, match=f"{file}: .* a list of regular expressions is required"):
        read_patterns_in_child(file)
