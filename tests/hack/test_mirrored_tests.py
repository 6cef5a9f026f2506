"""Tests which test files `make quick` selects for a changed file, in a small repository."""

import subprocess
from pathlib import Path

import pytest

from tests.docs.blocks import import_hack

mirrored_tests = import_hack("mirrored_tests")
FILES = (
    "a/b/c.py",
    "tests/a/test_a.py",
    "tests/a/b/test_c.py",
    "tests/a/b/test_d.py",
    "tests/docs/test_x.py",
)


@pytest.fixture
def checkout(tmp_path):
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("a/b/c.py", ["tests/a/b/test_c.py", "tests/a/b/test_d.py"]),
        ("a/untested/e.py", ["tests/a/test_a.py"]),
        ("tests/a/b/test_c.py", ["tests/a/b/test_c.py"]),
        ("tests/a/b/test_deleted.py", []),
        ("tests/a/builders.py", ["tests/a/test_a.py"]),
        ("README.md", ["tests/docs/test_x.py"]),
        ("setup.cfg", []),
    ],
)
def test_a_change_selects_the_tests_of_its_folder(checkout, changed, expected):
    assert mirrored_tests.find_tests(checkout, Path(changed)) == list(map(Path, expected))


def test_the_last_commit_counts_only_if_nothing_is_uncommitted(checkout):
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgSign=false"]
    for command in (["init", "--quiet"], ["add", "."], ["commit", "--quiet", "--message=all"]):
        subprocess.run([*git, *command], cwd=checkout, check=True)
    assert set(mirrored_tests.list_changed_files(checkout)) == set(map(Path, FILES))
    (checkout / "a/b/c.py").write_text("changed")
    (checkout / "a/new file.py").touch()
    assert mirrored_tests.list_changed_files(checkout) == [Path("a/b/c.py"), Path("a/new file.py")]
