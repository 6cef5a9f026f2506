"""Runs the README's commands with the newest Python.  `.ci/run` runs only a sample of the tests there."""

import subprocess

import pytest

from tests.docs.blocks import CHECKOUT

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(3600)]


def test_the_demo_and_the_tests_pass_on_the_newest_python() -> None:
    subprocess.run([CHECKOUT / "hack/with-python.sh", "newest", "make demo test"], check=True)
