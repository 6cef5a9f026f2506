"""Runs `make mutants` in a small repository, whose tests miss three of the mistakes that it plants.

With "the tests pass", a mistake changes the effect of its line in some test; with "no test has this case", in
none.  Without paths, only changed lines get mistakes.  `CONFTEST` accepts the options that the tool passes.
"""

import os
import subprocess
import sys

import pytest

from tests.docs.blocks import CHECKOUT

SOURCE = """\
class Door:
    knocks = 0

    @property
    def is_annoyed(self):
        return self.knocks > 2

    def knock(self, has_key, is_night):
        self.knocks += 1
        if has_key and not is_night:
            return "open"
        return "closed"


def count_down(number):
    while number and True:
        number = max(0, number - 1)
"""
TESTS = """\
from allocator.door import Door, count_down

def test_a_key_opens():
    assert Door().knock(has_key=True, is_night=False) == "open"
    assert Door().knock(has_key=False, is_night=False) == "closed"
    assert not Door().is_annoyed
    count_down(1)
"""
TEST_OF_THE_NIGHT = """
def test_no_key_opens_at_night():
    assert Door().knock(has_key=True, is_night=True) == "closed"
"""
CONFTEST = """\
def pytest_addoption(parser):
    parser.addoption("--few-examples", action="store_true")
    parser.addoption("--hypothesis-profile")
"""


@pytest.fixture
def checkout(tmp_path):
    files = {
        "allocator/__init__.py": "",
        "allocator/door.py": SOURCE,
        "tests/allocator/test_door.py": TESTS,
        "conftest.py": CONFTEST,
        ".gitignore": ".*_cache/\n__pycache__/\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm first"
    subprocess.run(commit, shell=True, cwd=tmp_path, check=True)
    return tmp_path


def run_mutants(checkout, *arguments):
    environment = {**os.environ, "PYTHONPATH": str(checkout), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, CHECKOUT / "hack/mutants.py", *arguments]
    return subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True)


def test_the_missed_mistakes_are_printed_and_an_endless_loop_counts_as_noticed(checkout):
    result = run_mutants(checkout, "allocator")

    assert [line for line in result.stdout.splitlines() if line] == [
        "allocator/door.py:9 in knock: the tests pass",
        "-        self.knocks += 1",
        "+        pass",
        "allocator/door.py:10 in knock: no test has this case",
        "-        if has_key and not is_night:",
        "+        if (has_key):",
        "allocator/door.py:16 in count_down: no test has this case",
        "-    while number and True:",
        "+    while (number):",
        "allocator: 4 of 7",
        "4 of 7 mistakes noticed",
    ]
    assert result.returncode == 1
    assert (checkout / "allocator/door.py").read_text() == SOURCE


def test_only_changed_lines_are_mutated_and_a_second_run_tries_the_new_test(checkout):
    (checkout / "allocator/door.py").write_text(SOURCE.replace("not is_night:", "not is_night:  # changed"))
    assert "2 of 3 mistakes noticed" in run_mutants(checkout).stdout

    (checkout / "tests/allocator/test_door.py").write_text(TESTS + TEST_OF_THE_NIGHT)
    result = run_mutants(checkout)

    assert "3 of 3 mistakes noticed" in result.stdout
    assert result.returncode == 0


def test_a_test_that_fails_without_a_mutation_stops_the_run(checkout):
    (checkout / "tests/allocator/test_door.py").write_text(TESTS.replace('== "open"', '== "ajar"'))

    result = run_mutants(checkout, "allocator")

    assert "test_a_key_opens fails without a mutation" in result.stdout
    assert "noticed" not in result.stdout
    assert result.returncode != 0
