"""Follows CONTRIBUTING's recipe for a new annotation, on each kind of object.

The fixture `declare` runs the recipe's own line of code, so that the table has the row `LOUD` during a test.
"""

import json
import re
from typing import get_args

import pytest

from allocator.config import validation
from allocator.config.validation import ConfigObjects, validate
from crier.kube.model import annotations as table
from crier.kube.model.annotations import BY_KIND, BY_LOWER_CASE, ON_ANY_KIND, Kind, read_value
from crier.kube.model.errors import CONFIGURATION_ERROR, LIKELY_MISTAKE
from crier.kube.model.node import Node
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.service import Service
from crier.policy.common_mistakes import explain_useless_annotations
from crier_cli.check.checker import Checker
from speaker.controlplane.active_config import ActiveConfig
from speaker.controlplane.bgp.config import ActiveBgpConfig, BgpObjects
from tests.docs.blocks import CHECKOUT

LOUD = "crier.dev/loud"
KINDS = get_args(Kind)
SPECS = {
    "Service": {"type": "LoadBalancer", "ports": [{"port": 80}]},
    "IPAddressPool": {"addresses": ["192.0.2.0/28"]},
    "BGPPeer": {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.254"},
}
RESOURCES = {resource.kind: resource for resource in validation.DECODERS}
DECODERS = {"Service": Service.decode} | {kind: validation.DECODERS[each] for kind, each in RESOURCES.items()}
CORE_KINDS = ("Service", "Node", "Namespace")
CUSTOM_KINDS = [kind for kind in KINDS if kind not in CORE_KINDS]


@pytest.fixture
def declare():
    def run_recipe(kind, options=""):
        recipe = (CHECKOUT / "CONTRIBUTING.md").read_text(encoding="utf-8")
        (row,) = re.findall(r"`LOUD = (_declare\(.*)\)`", recipe)
        assert options in recipe
        eval(f"{row}, kind={kind!r}, {options})", vars(table))

    yield run_recipe
    del BY_KIND[ON_ANY_KIND.pop(LOUD).kind][LOUD]


def manifest(kind, annotations):
    version = "v1" if kind in CORE_KINDS else f"metallb.io/v1beta{2 if kind == 'BGPPeer' else 1}"
    metadata = {"name": "a", "namespace": "metallb-system", "annotations": annotations}
    document = {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": SPECS.get(kind, {})}
    return json.dumps(document).encode()


def decode(kind, value):
    return DECODERS[kind](manifest(kind, {LOUD: value}))


def check(kind, value):
    """Return the severity of each finding of `crier check` about the annotation."""
    checker = Checker()
    checker.read("-", manifest(kind, {LOUD: value}))
    return [finding.severity for finding in checker.finish() if LOUD in finding.cause]


@pytest.mark.parametrize("kind", KINDS)
def test_the_model_keeps_exactly_the_declared_annotations(declare, kind):
    declare(kind)
    declared = dict.fromkeys(BY_KIND[kind], "value")
    data = manifest(kind, declared | {"example.org/other": "value"})
    assert LOUD in declared
    assert DECODERS[kind](data).annotations == declared
    if kind == "Service":
        assert Service.decode_for_speaker(data, set()).annotations == declared  # the set: labels to keep
        assert Service.decode_for_controller(data, set()).annotations == declared
    assert decode(kind, "true") != decode(kind, "false"), "or a watch would drop the change"


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("text", "value"), [("true", True), (" False\n", False), ("no", None), ("", None)])
def test_a_value_is_read_or_gets_a_warning(declare, kind, text, value):
    declare(kind)
    source, is_invalid = decode(kind, text), value is None
    assert read_value(source.annotations, LOUD, default=None) is value
    assert check(kind, text) == ["warning"] * is_invalid
    if kind == "Service":
        assert len(explain_useless_annotations(source)) == is_invalid
    else:
        findings = validate(ConfigObjects.of({RESOURCES[kind]: [source]}), PoolIndex(()))
        found = [(each.resource.kind, each.name, each.reason) for each in findings]
        assert found == [(kind, "a", LIKELY_MISTAKE)] * is_invalid


@pytest.mark.parametrize("kind", CUSTOM_KINDS)
def test_speakers_refuse_a_wrong_value_until_it_is_corrected(declare, kind):
    declare(kind, "if_invalid=CONFIGURATION_ERROR")
    layer2, bgp = ActiveConfig(), ActiveBgpConfig()
    for text, is_refused in (("true", False), ("no", True), ("false", False)):
        objects = ConfigObjects.of({RESOURCES[kind]: [decode(kind, text)]})
        layer2.update(objects.pools, objects.l2_advertisements, (), ())
        of_bgp = BgpObjects(objects.peers, objects.bgp_advertisements, objects.profiles, objects.communities)
        bgp.update(of_bgp, (), Node(name="node-1"))
        refused = [(each.kind, each.name) for each in (*layer2.mistakes, *bgp.faults)]
        assert refused == [(kind, "a")] * is_refused
        assert check(kind, text) == ["error"] * is_refused


def test_the_bgp_configuration_notices_an_annotation_of_its_node_but_no_cordon(declare):
    declare("Node")
    config = ActiveBgpConfig()
    config.update(BgpObjects(), (), Node(name="a"))
    first = config.active
    config.update(BgpObjects(), (), Node(name="a", cordoned=True, leaving=True))
    assert config.active is first
    config.update(BgpObjects(), (), decode("Node", "true"))
    assert config.active is not first


@pytest.mark.parametrize(
    ("name", "text", "errors"),
    [
        ("share-across-namespaces", "no", ['\'no\' must be "true" or "false"']),
        ("share-across-namespaces", " ", []),
        ("max-leases", "251", ["'251' is not in 0..250"]),
        ("max-leases", " ", ["' ' is not in 0..250"]),
        ("max-leases", "", []),
        ("max-leases-per-namespace", "-1", ["'-1' is not in 0..250"]),
        ("alert-unannounced", "no", []),
        ("gateways", "192.0.2.1", []),
    ],
)
def test_a_pool_has_the_default_instead_of_a_wrong_value(name, text, errors):
    source = DECODERS["IPAddressPool"](manifest("IPAddressPool", {f"crier.dev/{name}": text}))
    pools, problems = read_pools([source])
    assert pools == read_pools([decode("IPAddressPool", "")]).valid
    assert source.alerts_unannounced
    assert list(map(str, problems)) == [f"a: metadata.annotations[crier.dev/{name}]: {why}" for why in errors]


def test_only_custom_resources_can_be_refused():
    assert all(each.if_invalid == LIKELY_MISTAKE for kind in CORE_KINDS for each in BY_KIND[kind].values())
    assert ON_ANY_KIND[table.MAX_LEASES_ANNOTATION].if_invalid == CONFIGURATION_ERROR


def test_the_manual_has_a_row_for_each_annotation_that_users_set():
    manual = "".join(page.read_text(encoding="utf-8") for page in CHECKOUT.glob("docs/**/*.md"))
    assert [name for name in BY_LOWER_CASE.values() if f"| `{name}` |" not in manual] == []
