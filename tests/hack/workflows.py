"""Reads the workflows of .github."""

import yaml

from tests.docs.blocks import CHECKOUT


def read_jobs(workflow):
    return yaml.safe_load((CHECKOUT / f".github/workflows/{workflow}.yaml").read_text())["jobs"]
