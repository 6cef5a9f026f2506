"""Compares the workflows of .github with the scripts that they run."""

import json
import os
import re
import shlex
import subprocess
import sys

import pytest
from packaging.version import Version

from tests.docs.blocks import CHECKOUT
from tests.hack.workflows import read_jobs


def test_the_container_has_a_go_that_the_setup_accepts_and_may_fetch_a_newer_one():
    container = read_jobs("ci")["check"]["container"]
    (oldest,) = re.findall(r"^ +go +([\d.]+) ", (CHECKOUT / "hack/setup.sh").read_text(), re.MULTILINE)
    assert Version(re.fullmatch(r"golang:([\d.]+)-bookworm", container["image"])[1]) >= Version(oldest)
    assert container["env"]["GOTOOLCHAIN"] == "auto"


def test_a_release_is_published_only_after_all_tests():
    jobs = read_jobs("release")
    called = {jobs[name].get("uses") for name in jobs["publish"]["needs"]}
    assert {"./.github/workflows/ci.yaml", "./.github/workflows/long.yaml"} <= called


def plan_long_tests(command):
    """Return the parts and the arguments of pytest for a `make test-long`."""
    dry_run = [*shlex.split(command), "--dry-run", "--no-print-directory"]
    recipe = subprocess.check_output(dry_run, cwd=CHECKOUT, env={"PATH": os.defpath}, text=True)
    _script, parts, *arguments = shlex.split(recipe.splitlines()[-1])
    return parts.split(), arguments


def collect_long_tests(arguments):
    command = [sys.executable, "-m", "pytest", "-q", "-n0", "-m", "long", "--collect-only", *arguments]
    output = subprocess.check_output(command, cwd=CHECKOUT, text=True)
    return [line for line in output.splitlines() if "::" in line]


@pytest.mark.long  # it collects all tests twice
def test_the_weekly_jobs_run_each_long_test_once():
    jobs = [plan_long_tests(each) for each in json.loads(read_jobs("long")["test-long"]["with"]["commands"])]
    all_parts, _ = plan_long_tests("make test-long")
    assert {part for parts, _ in jobs for part in parts} == set(all_parts)
    tests = [test for parts, arguments in jobs if "marked" in parts for test in collect_long_tests(arguments)]
    assert sorted(tests) == sorted(collect_long_tests([]))
