"""The interface of the BGP backends: native sessions, FRR's daemons, or FRR-K8s."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Protocol, TypeAlias

from msgspec.structs import replace

from bgp_lite.errors import Explanation
from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import Path
from crier.documents.speaker_documents import SpeakerBgpSession
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node

SessionView: TypeAlias = SpeakerBgpSession
"""The state of one BGP session, as status pages and metrics show it."""
ESTABLISHED: Final = "Established"


def find_peers_that_keep_routes(peers: Sequence[BgpPeer], node: Node) -> tuple[BgpPeer, ...]:
    """Return the peers that keep this node's routes from the end of a speaker to the start of the next."""
    # A next speaker is uncertain if the node is cordoned, deleted or unready, or the DaemonSet excludes it.
    has_successor = not node.leaving and not node.without_speaker
    return tuple(peer for peer in peers if peer.graceful_restart and has_successor)


def with_error(view: SessionView, why: Explanation | str) -> SessionView:
    """Return the session with its error, as one text and as an `Explanation`, which has structured fields."""
    return replace(view, last_error=str(why), error=Explanation.of(why))


class BgpBackend(Protocol):
    """Runs the BGP sessions that `apply` requests."""

    def apply(
        self, peers: Sequence[BgpPeer], routes: Mapping[str, Mapping[Prefix, Path]], node: Node
    ) -> None:
        """Set the peers with which sessions must run, and the routes for each peer, by the peer's name.

        Does not wait for the sessions, and raises no exception.  Errors appear in `sessions` as `last_error`.
        """

    def set_meds(self, meds: Mapping[str, int]) -> None:
        """Set the MED for each named peer, to steer its traffic away from dead nodes.  Others get no MED."""

    def explain_no_med(self) -> str:
        """Return why this backend cannot change a MED at once; "" if it can."""

    async def flush(self) -> None:
        """Wait until the changes of the last `apply` have left this process.  The caller limits the time."""

    async def run(self) -> None:
        """Run the sessions until cancelled.  Routers with graceful restart then keep the routes."""

    async def close(self) -> None:
        """End the sessions, because the speaker stops.

        Routers with graceful restart keep the routes, unless the node leaves the cluster.
        """

    def sessions(self) -> Sequence[SessionView]:
        """Return the sessions with all peers of the last `apply`, sorted by name."""

    def announced_routes(self) -> Mapping[str, Mapping[Prefix, Path]] | None:
        """Return the routes that were sent to each peer, or None if the backend does not know them."""
