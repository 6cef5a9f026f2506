"""Tests that each field which Crier reads is either judged by the preview, or named as not judged."""

import pytest

from crier.kube.model import (
    advertisement,
    bfdprofile,
    bgpadvertisement,
    bgppeer,
    community,
    node,
    pool,
    service,
)
from crier.kube.model.annotations import BY_KIND
from crier_cli.check.judged import JUDGED, NOT_JUDGED

DECODED_IN = {
    "Service": service,
    "Node": node,
    "IPAddressPool": pool,
    "L2Advertisement": advertisement,
    "BGPAdvertisement": bgpadvertisement,
    "BGPPeer": bgppeer,
    "BFDProfile": bfdprofile,
    "Community": community,
}


@pytest.mark.parametrize("kind", BY_KIND)
def test_each_decoded_field_and_each_annotation_is_on_one_side(kind):
    spec = DECODED_IN[kind]._SpecWire.__struct_encode_fields__ if kind in DECODED_IN else ()
    read = {*(f"spec.{name}" for name in spec), *(f"metadata.annotations[{name}]" for name in BY_KIND[kind])}
    judged, not_judged = set(JUDGED.get(kind, ())), set(NOT_JUDGED.get(kind, ()))
    assert read - judged - not_judged == set(), "add these to crier_cli/check/judged.py"
    assert judged & not_judged == set()
    assert {each for each in judged | not_judged if each.startswith("spec.")} <= read
