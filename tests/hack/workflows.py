"""Reads the workflows of .github."""

from typing import Any

import yaml

from tests.docs.blocks import CHECKOUT


def read_jobs(workflow: str) -> Any:
    return yaml.safe_load((CHECKOUT / f".github/workflows/{workflow}.yaml").read_text())["jobs"]
