"""Lets the speakers read the Secrets with the passwords of BGP peers, and no other Secret.

An RBAC rule can only select Secrets by their names.  So the controller writes the names of the Secrets that
BGPPeers refer to into a Role.  The manifests create this Role and bind it to the speakers.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Final, NoReturn

import trio

from crier.kube.client import Api, decode_document
from crier.kube.errors import ApiError
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.resources import BGP_PEERS, ROLES
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.pacing import Wakeup

log = logs.get(__name__)

ROLE: Final = "speaker-bgp-passwords"
CHECK_INTERVAL: Final = 30.0
"""Seconds between reads of the Role, which other clients may change."""


async def keep_bgp_password_role(api: Api, namespace: str) -> NoReturn:
    """Update the Role after each change of the BGPPeers.  Never returns."""
    peers: Mirror[BgpPeerObject] = Mirror(BgpPeerObject.decode)
    wakeup = Wakeup()
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(watch, api, BGP_PEERS, peers, wakeup.set, namespace=namespace))
        reported = ""
        while True:
            names = password_secrets(peers.objects.values())
            failure = await _write(api, namespace, rules(names))
            if names and failure and failure != reported:
                log.warning("bgp_password_role_not_written", role=ROLE, secrets=sorted(names), error=failure)
            reported = failure
            await wakeup.wait(trio.current_time() + CHECK_INTERVAL)


def password_secrets(peers: Iterable[BgpPeerObject]) -> frozenset[str]:
    """Return the names of the Secrets that BGPPeers refer to."""
    references = (peer.spec.password_secret for peer in peers)
    return frozenset(reference.name for reference in references if reference and reference.name)


def rules(names: frozenset[str]) -> list[dict[str, Any]]:
    """Return the RBAC rules that allow reading the Secrets `names`.

    Return [] if there are no names, because a rule without names would allow reading all Secrets.
    """
    if not names:
        return []
    verbs = ["get", "list", "watch"]
    return [{"apiGroups": [""], "resources": ["secrets"], "resourceNames": sorted(names), "verbs": verbs}]


async def _write(api: Api, namespace: str, wanted: list[dict[str, Any]]) -> str:
    """Write the rules if they differ from those in the API.  Return the error, or ""."""
    try:
        role = decode_document(await api.get(ROLES, ROLE, namespace=namespace))
        if (role.get("rules") or []) != wanted:
            await api.patch(ROLES, ROLE, {"rules": wanted}, namespace=namespace)
            log.info("bgp_password_role_written", role=ROLE, rules=wanted)
    except ApiError as problem:
        return str(problem)
    return ""
