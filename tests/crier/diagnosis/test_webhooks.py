"""Tests that `crier doctor` finds webhooks without a server, whatever they are called.

Such a leftover, for example of MetalLB, makes the API server refuse all changes to Crier's objects.
`cluster()` is a healthy cluster, and `problems(state, check)` returns the errors and warnings of one check.
"""

import json
from dataclasses import replace

import pytest

from crier.inspect.cluster import Controller
from crier.kube.model.endpoints import Endpoint, EndpointSlice
from crier.kube.model.service import Service
from crier.kube.model.webhooks import decode_webhooks
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import cluster

KIND = "ValidatingWebhookConfiguration"
DELETE = "kubectl delete validatingwebhookconfiguration any-name --ignore-not-found"
SERVICE = Service(namespace="lb", name="hooks")
POD_ADDRESS = "10.244.0.9"


def webhook(groups=("metallb.io",), resources=("ipaddresspools",), **fields):
    rules = [{"apiGroups": groups, "resources": resources}]
    return {"rules": rules, "clientConfig": {"service": {"namespace": "lb", "name": "hooks"}}} | fields


def webhook_problems(*webhooks, service=None, ready=None, mode="enabled"):
    """Return the findings.  `ready`: the state of the Service's endpoint, which is Crier's controller."""
    state = cluster()
    document = json.dumps({"metadata": {"name": "any-name"}, "webhooks": webhooks}).encode()
    endpoints = () if ready is None else (Endpoint((POD_ADDRESS,), "iris1", ready=ready),)
    pod = replace(state.controllers[0].pod, ip=POD_ADDRESS, arguments=(f"--webhook-mode={mode}",))
    state = replace(
        state,
        surroundings=replace(state.surroundings, webhooks=tuple(decode_webhooks(KIND, document))),
        services={**state.services, **({service.key: service} if service else {})},
        slices=(
            *state.slices,
            EndpointSlice(namespace="lb", name="a", service_key="lb/hooks", endpoints=endpoints),
        ),
        controllers=(Controller(pod, state.controllers[0].document),),
    )
    return problems(state, "webhooks")


@pytest.mark.parametrize(
    "server", [{}, {"service": SERVICE}, {"service": SERVICE, "ready": True, "mode": "disabled"}]
)
def test_a_leftover_is_to_be_deleted(server):
    """The webhook's Service is missing, has no endpoint, or leads to a controller without webhooks."""
    (finding,) = webhook_problems(webhook(), webhook(resources=["bgppeers"]), **server)
    assert (finding.severity, finding.about, finding.remedy.command) == ("error", f"{KIND} any-name", DELETE)


def test_a_webhook_with_a_server_is_no_finding():
    assert not webhook_problems(webhook(), service=SERVICE, ready=True)
    assert not webhook_problems(webhook(), service=replace(SERVICE, type="ExternalName"))
    assert not webhook_problems(webhook(clientConfig={"url": "https://example.org"}))


def test_a_server_that_is_not_ready_is_to_be_repaired():
    (finding,) = webhook_problems(webhook(), service=SERVICE, ready=False)
    assert finding.remedy.words == "repair its pods"


def test_webhooks_for_other_resources_are_no_finding():
    assert not webhook_problems(webhook(["frrk8s.metallb.io"]), webhook(["*"], ["pods"]), webhook(rules=None))


@pytest.mark.parametrize("webhooks", [[webhook(["*"], ["*"])], [webhook(), webhook(["apps"])]])
def test_a_configuration_that_covers_more_is_not_to_be_deleted(webhooks):
    (finding,) = webhook_problems(*webhooks)
    assert finding.remedy.command.startswith("kubectl edit")


@pytest.mark.parametrize(
    "fields", [{"failurePolicy": "Ignore"}, {"objectSelector": {"matchLabels": {"a": "b"}}}]
)
def test_a_webhook_that_may_let_changes_pass_is_a_warning(fields):
    assert [each.severity for each in webhook_problems(webhook(**fields))] == ["warning"]
