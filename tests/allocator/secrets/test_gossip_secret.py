"""Tests that the controller creates the Secret with the speakers' gossip key, and restores it.

`open_cluster` starts an in-process API server.  `ensure_secret(api, namespace, name, deployment)` makes that
Deployment the Secret's owner.  A `FaultRule` with `applied` fails a request after it has taken effect.
`keep_gossip_secret` reads the Secret every `CHECK_INTERVAL` (30 s), and restores it `RESTORE_DELAY` (10 s)
after it was found missing.
"""

from __future__ import annotations

import re

import trio

from allocator.secrets.gossip_secret import (
    CHECK_INTERVAL,
    RESTORE_DELAY,
    ensure_secret,
    keep_gossip_secret,
    new_key,
    secret_object,
)
from crier.kube.model.secret import Secret
from crier.kube.model.wire import decode_meta
from crier.kube.resources import DEPLOYMENTS, SECRETS
from lab.api import FaultRule
from tests.allocator.clusters import SYSTEM, open_cluster
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import PATIENCE


def test_keys_are_22_characters_and_differ() -> None:
    """A key is 16 random bytes in base64 without padding."""
    keys = {new_key() for _ in range(100)}
    assert len(keys) == 100
    assert all(re.fullmatch(rb"[A-Za-z0-9+/]{22}", key) for key in keys)


@on_virtual_clock
async def test_the_secret_is_created_once() -> None:
    async with open_cluster() as cluster:
        await ensure_secret(cluster.api, SYSTEM, "memberlist", "controller")
        raw = await cluster.api.get(SECRETS, "memberlist", namespace=SYSTEM)
        secret = Secret.decode(raw)
        assert len(secret.data["secretkey"]) == 22
        await ensure_secret(cluster.api, SYSTEM, "memberlist", "controller")
        assert await cluster.api.get(SECRETS, "memberlist", namespace=SYSTEM) == raw


@on_virtual_clock
async def test_the_deployment_owns_the_secret() -> None:
    async with open_cluster() as cluster:
        body = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "controller"},
            "spec": {
                "selector": {"matchLabels": {"a": "b"}},
                "template": {
                    "metadata": {"labels": {"a": "b"}},
                    "spec": {"containers": [{"name": "c", "image": "i"}]},
                },
            },
        }
        made = await cluster.api.create(DEPLOYMENTS, body, namespace=SYSTEM)
        await ensure_secret(cluster.api, SYSTEM, "memberlist", "controller")
        owners = decode_meta(await cluster.api.get(SECRETS, "memberlist", namespace=SYSTEM)).owner_references
        assert owners is not None
        (owner,) = owners
        assert (owner.kind, owner.name, owner.uid) == ("Deployment", "controller", decode_meta(made).uid)


@on_virtual_clock
async def test_an_existing_key_stays() -> None:
    async with open_cluster() as cluster:
        body = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "memberlist"},
            "data": {"secretkey": "bXkgb3du"},
        }
        await cluster.api.create(SECRETS, body, namespace=SYSTEM)
        await ensure_secret(cluster.api, SYSTEM, "memberlist", "")
        assert Secret.decode(await cluster.api.get(SECRETS, "memberlist", namespace=SYSTEM)).data == {
            "secretkey": b"my own"
        }


@on_virtual_clock
async def test_failures_are_retried() -> None:
    async with open_cluster() as cluster:
        cluster.faults.set(
            FaultRule(verb="get", resource="secrets", status=503, times=1),
            FaultRule(verb="create", resource="secrets", status=504, applied=True, times=1),
        )
        with trio.fail_after(PATIENCE):
            await ensure_secret(cluster.api, SYSTEM, "memberlist", "")
        assert cluster.faults.counted["create secrets"] == 1, (
            "the first request had an effect although it failed"
        )


@on_virtual_clock
async def test_a_deleted_secret_returns_with_its_last_key() -> None:
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        api = cluster.api
        nursery.start_soon(keep_gossip_secret, api, SYSTEM, "memberlist", "")
        await trio.sleep(1)
        await api.delete(SECRETS, "memberlist", namespace=SYSTEM)
        await trio.sleep(CHECK_INTERVAL)  # the controller has noticed it, but leaves time to replace it
        await api.create(SECRETS, secret_object(SYSTEM, "memberlist", b"my own", None), namespace=SYSTEM)
        await trio.sleep(RESTORE_DELAY)
        await api.delete(SECRETS, "memberlist", namespace=SYSTEM)
        await trio.sleep(CHECK_INTERVAL + RESTORE_DELAY + 1)
        assert Secret.decode(await api.get(SECRETS, "memberlist", namespace=SYSTEM)).data == {
            "secretkey": b"my own"
        }
        nursery.cancel_scope.cancel()
