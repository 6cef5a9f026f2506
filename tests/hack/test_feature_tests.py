"""Tests which long tests CI adds for a changed feature."""

from pathlib import Path

from tests.docs.blocks import CHECKOUT, import_hack

feature_tests = import_hack("feature_tests")


def test_a_changed_feature_selects_its_tests_once():
    changed = ["speaker/features/pod_failover/a/b.py", "allocator/features/pod_failover/c.py", "README.md"]
    assert feature_tests.select_tests(list(map(Path, changed))) == ["tests/e2e/test_pod_failover.py"]


def test_other_changes_select_nothing():
    changed = ["speaker/dataplane/core.py", "tests/speaker/features/dhcp/test_client.py"]
    assert feature_tests.select_tests(list(map(Path, changed))) == []


def test_the_table_names_existing_folders_and_long_tests():
    for folder, tests in feature_tests.TESTS.items():
        assert (CHECKOUT / folder).is_dir()
        for test in tests:
            assert "pytestmark = pytest.mark.long" in (CHECKOUT / test).read_text()
