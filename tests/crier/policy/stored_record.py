"""Writes and reads the record of incidents as the controller does."""

import json

from crier.kube.model.incidents import (
    ANNOTATION,
    ARCHIVE_LEASE,
    MAX_RECORD_SIZE,
    RECORD_LEASE,
    IncidentLease,
    encode,
    sign,
)
from crier.policy.incidents import plan_storage

START = 1_800_000_000.0


def store(name, entries):
    """Return a Lease as the next reader gets it."""
    text = encode(entries, MAX_RECORD_SIZE)
    assert len(text) <= MAX_RECORD_SIZE
    return IncidentLease.decode(
        json.dumps({"metadata": {"name": name, "annotations": {ANNOTATION: text}}}).encode()
    )


def record_all(reported, archive=(), index=()):
    """Return the incidents of archive and index after one write of the controller."""
    stored = store(ARCHIVE_LEASE, archive), store(RECORD_LEASE, index)
    archive, index = plan_storage(*stored, [sign(each, "w") for each in reported], START + 9e6)
    return store(ARCHIVE_LEASE, archive.incidents).incidents, store(RECORD_LEASE, index.incidents).incidents
