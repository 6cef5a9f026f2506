"""Runs the README's commands with other versions of Python and of the libraries.  `.ci/run` covers 3.13."""

import subprocess

import pytest

from tests.docs.blocks import CHECKOUT

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(3600)]

INSTALL_LOWER_BOUNDS = r".venv/bin/pip install $(sed -nE 's/^ +([[:alnum:]]+)>=/\1==/p' setup.cfg)"


@pytest.mark.parametrize("version", ["3.12", "3.14", "newest"])
def test_the_demo_and_the_tests_pass_on_each_python(version: str) -> None:
    subprocess.run([CHECKOUT / "hack/with-python.sh", version, "make demo test"], check=True)


def test_they_pass_with_the_oldest_libraries() -> None:
    command = f"hack/setup.sh test && {INSTALL_LOWER_BOUNDS} && make demo test"
    subprocess.run([CHECKOUT / "hack/with-python.sh", "3.11", command], check=True)
