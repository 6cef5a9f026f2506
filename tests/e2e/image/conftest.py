from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.image.image import make


@pytest.fixture(scope="session")
def image(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory with the file system of the image."""
    return make(tmp_path_factory.mktemp("image") / "root")
