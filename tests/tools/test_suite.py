"""Tests the rules of the suite itself: the guard, skips, second tries, imports and hypothesis.

hack/tests.py runs a part of the suite: `test`, `extended` or `system`.  It repeats only the tests whose lab
could not be set up.  The guard fails other than system tests that start a real program such as helm;
`real_program` finds its name in a command.  `test` runs only the first tenth of a test's seeds (rounded up),
a `size` up to 3, a tenth of its examples (at least 10), and the first of its `variants`; `extended` runs the
other cases, and all examples.  `--no-skips` turns each skip into a failure.
"""

from __future__ import annotations

import importlib
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.tools.suite import TOGETHER, real_program

ROOT = Path(__file__).parents[2]
IMPORT = re.compile(r"^ *(?:from tests[\w.]* import (?:\([^)]*\)|.*)|import tests\b.*)", re.MULTILINE)
"""Matches an import from `tests`, also in the text of a program that a test starts."""
FAILS_ONCE = """
from lab.errors import LabError
def fail_once(request, when):
    tried = request.path.with_name("tried")
    if when == {when!r} and not tried.exists():
        tried.touch()
        raise {error}("bad luck")
@pytest.fixture
def lab(request): fail_once(request, "setup")
@pytest.mark.system
def test_it(lab, request): fail_once(request, "call")
"""


def run(directory: Path, part: str, source: str, *arguments: str) -> tuple[int, str]:
    """Run hack/tests.py on a suite of one file, and return its exit status and output."""
    markers = "\n ".join(["system", "alone", "long", "netns", "extended", "variants"])
    (directory / "pytest.ini").write_text(f"[pytest]\nmarkers =\n {markers}\n")
    (directory / "test_one.py").write_text(f"import pytest, subprocess\n{source}")
    names = "xdist.plugin,_hypothesis_pytestplugin,tests.tools.suite,tests.tools.extended"
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": names}
    done = subprocess.run(
        [sys.executable, ROOT / "hack" / "tests.py", part, "-n0", *arguments],
        cwd=directory,
        env={**os.environ, **plugins, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.extended
@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_a_lab_that_could_not_be_set_up_gets_a_second_try(tmp_path: Path, workers: str) -> None:
    status, output = run(tmp_path, "system", FAILS_ONCE.format(when="setup", error="LabError"), workers)
    assert (status, "bad luck" in output) == (0, True), output
    assert output.endswith("1 passed, 1 with a second lab\n")


@pytest.mark.variants
@pytest.mark.parametrize(("when", "error"), [("call", "LabError"), ("setup", "AssertionError")])
def test_any_other_failure_is_final(tmp_path: Path, when: str, error: str) -> None:
    status, output = run(tmp_path, "system", FAILS_ONCE.format(when=when, error=error))
    assert (status, output.splitlines()[-1]) == (1, "0 passed, 1 failed"), output


def test_the_last_lines_name_the_error_inside_a_group(tmp_path: Path) -> None:
    source = """
def look(): assert 1 == 2, "no\\nowner"
def test_it():
    try: look()
    except AssertionError as error: raise ExceptionGroup("outer", [ExceptionGroup("inner", [error])])
"""
    _, output = run(tmp_path, "test", source)
    assert output.splitlines()[-3:-1] == [
        "failed: test_one.py::test_it",
        "    test_one.py:5 > test_one.py:3: AssertionError: no owner assert 1 == 2",
    ]


@pytest.mark.extended
def test_a_test_that_runs_alone_is_last_and_the_last_line_counts_omitted_system_tests(tmp_path: Path) -> None:
    source = """
@pytest.mark.alone
def test_alone(request): assert request.path.with_name("other").exists()
def test_other(request): request.path.with_name("other").touch()
@pytest.mark.system
def test_system(): assert False
"""
    status, output = run(tmp_path, "test", source)
    assert status == 0, output
    assert output.splitlines()[-1].startswith("2 passed; `make test-all` adds further seeds, and 1 tests")


def test_each_test_runs_briefly_and_the_extended_part_runs_the_rest(tmp_path):
    source = """
from hypothesis import given, settings, stateful, strategies as st
def log(text):
    with open("log", "a") as file: print(text, file=file)
@pytest.mark.parametrize("size", [1, 9])
@pytest.mark.parametrize("seed", [5, 6])
def test_story(seed, size): log(f"story-{seed}-{size}")
@pytest.mark.parametrize("name", ["a", "b"])
@pytest.mark.variants
def test_variants(name): log(name)
@settings(max_examples=100, database=None, deadline=None)
@given(st.integers())
def test_property(number): log("example")
class Machine(stateful.RuleBasedStateMachine):
    @stateful.rule(number=st.integers())
    def step(self, number): log(f"steps-{TestMachine.settings.max_examples}")
TestMachine = Machine.TestCase
TestMachine.settings = settings(max_examples=12, stateful_step_count=1, database=None, deadline=None)
"""
    for part, examples, others in (
        ("test", 10, {"story-5-1", "steps-10", "a"}),
        ("extended", 100, {"story-6-1", "story-5-9", "story-6-9", "steps-12", "b"}),
    ):
        (tmp_path / "log").write_text("")
        status, output = run(tmp_path, part, source)
        log = (tmp_path / "log").read_text().split()
        assert (status, log.count("example"), set(log) - {"example"}) == (0, examples, others), output


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("def test_it(): pytest.skip('no tool')", "no tool (--no-skips"),
        ("pytest.skip('no tool', allow_module_level=True)", "no tool (--no-skips"),
        ("def test_it(): subprocess.run(['helm', 'version'])", "starts helm, so it needs the marker"),
    ],
)
@pytest.mark.variants
def test_skips_and_real_programs_without_the_marker_fail(tmp_path: Path, source: str, reason: str) -> None:
    status, output = run(tmp_path, "test", f"def test_good(): assert True\n{source}", "--no-skips")
    assert status != 0
    assert reason in output


@pytest.mark.extended
def test_the_last_line_names_what_the_machine_forbids_and_ci_fails(tmp_path, monkeypatch):
    (tmp_path / "unshare").symlink_to("/bin/false")  # as on a machine that forbids namespaces
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    source = "def test_good(): assert True\n@pytest.mark.netns\ndef test_lan(): assert True"
    status, output = run(tmp_path, "test", source)
    assert status == 0
    assert output.splitlines()[-1].startswith("1 passed, 1 left out (they need network namespaces")
    assert run(tmp_path, "test", source, "--no-skips")[0] == 1  # as CI runs it


def test_the_guard_finds_bgpd_behind_a_wrapper_but_ignores_fakes_and_arguments(tmp_path: Path) -> None:
    assert real_program(["ip", "netns", "exec", "host", "/usr/lib/frr/bgpd"]) == "bgpd"
    assert real_program(["nice", "-n", "10", tmp_path / "go"]) is None  # a test's own fake of `go`
    assert real_program(["ip", "route", "add", "default", "proto", "bird"]) is None


def test_examples_do_not_depend_on_imported_modules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pytestconfig: pytest.Config
) -> None:
    def examples() -> list[int]:
        seen: list[int] = []

        def collect(number: int) -> None:
            seen.append(number)

        collect.__module__ = "more_constants"  # a seeded property takes those of its own module's imports
        settings(settings.get_profile("seeded"), max_examples=300)(given(st.integers())(collect))()
        return seen

    before = examples()
    (tmp_path / "more_constants.py").write_text(f"NUMBERS = {list(range(770_000, 770_500))}")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module("more_constants")
    same = examples() == before
    # Hypothesis takes examples from the constants of imported modules.  Only the profile "random" allows it.
    assert same != (pytestconfig.getoption("hypothesis_profile") == "random")


def find_imports_of_tests(source: str) -> list[str]:
    """Return the imports of a module or a function whose name begins with `test_`."""
    return [found for found in IMPORT.findall(source) if re.search(r"(?<!\bas )\btest_", found)]


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("from tests.crier_cli.test_subcommands import crier", True),
        ("from tests.crier_cli import (\n    builders,\n    test_subcommands,\n)", True),
        ("    import tests.crier_cli.test_subcommands", True),
        ("from tests.crier_cli.command import crier\ntest_it = 1", False),
    ],
    ids=["a name", "a module", "in a function", "a helper"],
)
def test_an_import_of_a_test_module_is_found(source: str, is_found: bool) -> None:
    assert bool(find_imports_of_tests(source)) == is_found


def test_no_file_imports_from_a_test_module() -> None:
    """A helper that two files need belongs in a module of its own.  tests/README.md says where."""
    files = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("bench/**/*.py")]
    assert ROOT / "tests" / "conftest.py" in files
    imports = {file: find_imports_of_tests(file.read_text(encoding="utf-8")) for file in files}
    assert {file: found for file, found in imports.items() if found} == {}


def test_each_path_that_shares_a_server_exists():
    """`TOGETHER` has the path prefixes of tests that one worker must run together."""
    assert [start for start in TOGETHER if not any(ROOT.glob(f"{start}*"))] == []


@pytest.mark.variants
@pytest.mark.parametrize(("strict_python", "expected"), [((3, 0), 0), (sys.version_info[:2], 1)])
def test_a_deprecation_fails_no_test_on_a_newer_python(strict_python, expected, tmp_path, pytestconfig):
    warn = "import warnings; warnings.warn('old', DeprecationWarning)"
    conftest = f"{warn}\nfrom tests.tools import suite\nsuite.STRICT_PYTHON = {strict_python}"
    (tmp_path / "conftest.py").write_text(conftest)
    filters = "\n".join(
        line for line in pytestconfig.getini("filterwarnings") if not line.startswith("error:")
    )
    status, output = run(tmp_path, "test", f"def test_it(): {warn}", "-o", f"filterwarnings={filters}")
    assert status == expected, output
