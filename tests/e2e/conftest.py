import pytest

from tests.tools import waiting


@pytest.fixture(autouse=True)
def poll_slowly(monkeypatch):
    """Each attempt sends requests to a whole cluster, and so takes CPU time from what it waits for."""
    monkeypatch.setattr(waiting, "LONGEST_PAUSE", 0.2)
