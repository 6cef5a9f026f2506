"""Computes a speaker's *profile*: the number in its gossip metadata that spares `crier` the request to it.

In a large cluster, most speakers would report the same, apart from their names, counters and VIPs.  The
profile is a checksum of that common part and of the node's settings.  So `crier` asks two speakers of each
profile (`selection.py`), and applies their report to the others (`inference.py`).

A speaker with *news*, such as a failed self-check, has a checksum of its name instead, and so is always
asked.  The profile 0 says nothing: the speaker is older, has just started, or its profile is changing.

A new field of `SpeakerDocument` is a part of the checksum unless `_select_common` removes it.  It must remove
whatever changes with the Services or with a failover, because all speakers would then gossip at once.
"""

from __future__ import annotations

import zlib
from typing import Final

import msgspec
from msgspec.structs import replace

from crier.documents.speaker_documents import (
    AvoidedPods,
    ControlPlaneStatus,
    SpeakerBgpSession,
    SpeakerDocument,
)

SMALL_CLUSTER: Final = 50
"""Largest number of speakers that are all asked.  They publish no profile."""
MAX_CHANGING: Final = 32
"""Number of speakers without a profile from which the others keep an outdated one.  That limits the gossip
after a change of the whole cluster.  From half of this number, `crier` trusts no profile.
"""
RING_NEIGHBORS: Final = 3
"""Number of speakers before and after a speaker, in the order of names, whose gossip ports it tests."""
MAX_LOOP_DELAY: Final = 0.5
"""Longest stall of a speaker's event loop, in seconds, that is not reported.  A stall delays a failover."""
MIN_SILENCES: Final = 3
"""Number of recent silences from which a node is reported.  The alert `CrierFlapping` has the same limit."""


def compute_profile(document: SpeakerDocument, node_settings: object, *, has_news: bool) -> int:
    """Return the profile, which is never 0.

    Args:
        document: the speaker's `/status`; it needs neither VIPs nor members.
        node_settings: the parts of `/host` that are cheap to read, as anything that msgspec encodes.
        has_news: True if the speaker has news that `document` does not show.
    """
    is_alone = has_news or _has_news(document)
    content = document.node if is_alone else (_select_common(document), node_settings)
    return zlib.crc32(msgspec.msgpack.encode(content, order="deterministic")) or 1


def _has_news(document: SpeakerDocument) -> bool:
    """Return whether a check needs details that only this speaker has."""
    dataplane = document.dataplane
    return bool(
        document.failures
        or document.failed_tests
        or document.egress.services
        or any(each.is_faulty for each in document.clients)
        or not all(map(_is_quiet, document.bgp))
        or dataplane.loop_late_max > MAX_LOOP_DELAY
        or dataplane.times_for_pauses
        or any(each.count >= MIN_SILENCES for each in dataplane.silences.values())
    )


def _is_quiet(session: SpeakerBgpSession) -> bool:
    is_up = session.state == "Established" and session.bfd in ("", "Up")
    lacks_routes = session.withheld or session.sent < session.wanted or session.waits_until
    return is_up and not (lacks_routes or session.held or session.held_down)


def remove_own_part(document: SpeakerDocument) -> SpeakerDocument:
    """Return what the report of a speaker without news says about all speakers with its profile."""
    sessions = (
        replace(each, since=0.0, last_error="", error=None, wanted=0, sent=0, counters={})
        for each in document.bgp
    )
    return replace(
        document,
        node="",
        members=(),
        member_macs={},
        vips=(),
        answers=(),
        groups=(),
        unannounced=(),
        unrouted=(),
        clients=(),
        bgp=tuple(sessions),
        keeping=replace(document.keeping, connections=None),
        dataplane=replace(
            document.dataplane,
            pid=0,
            loop_late_max=0.0,
            loop_late_p99=0.0,
            health=0,
            controlplane_starts=0,
            failure_timeouts={},
            silences={},
        ),
        view="own",
        reaches_others=True,
        lacks_members=False,
    )


def _select_common(document: SpeakerDocument) -> SpeakerDocument:
    """Also remove the times, and what each speaker concludes from the state of other nodes."""
    common = remove_own_part(document)
    awaited = ("some",) if common.dataplane.awaited_nodes else ()
    return replace(
        common,
        time=0.0,
        profile=0,
        avoided_pods=AvoidedPods(),
        bgp=tuple(replace(each, med=min(each.med, 1)) for each in common.bgp),
        kube_proxy=replace(common.kube_proxy, at=0.0),
        dataplane=replace(common.dataplane, uptime=0.0, awaited_nodes=awaited),
        controlplane=ControlPlaneStatus(synced=common.controlplane.synced),
    )
