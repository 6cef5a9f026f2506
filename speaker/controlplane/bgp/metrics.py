"""Metrics of the BGP and BFD sessions, with MetalLB's names and labels."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from crier.ops.metrics import Family, Kind, Labels, Reported
from speaker.controlplane.bgp.backend import SessionView

_BGP: Final[tuple[tuple[str, Kind, str], ...]] = (
    ("updates_total", "counter", "UPDATE messages sent."),
    ("opens_sent", "counter", "OPEN messages sent."),
    ("opens_received", "counter", "OPEN messages received."),
    ("notifications_sent", "counter", "NOTIFICATION messages sent."),
    ("updates_total_received", "counter", "UPDATE messages received."),
    ("keepalives_sent", "counter", "KEEPALIVE messages sent."),
    ("keepalives_received", "counter", "KEEPALIVE messages received."),
    ("route_refresh_sent", "counter", "ROUTE-REFRESH messages sent."),
    ("total_sent", "counter", "Messages sent."),
    ("total_received", "counter", "Messages received."),
)
"""The last part of each metric's name, its type, and its help text; `_BFD` is the same."""
_BFD: Final[tuple[tuple[str, Kind, str], ...]] = (
    ("control_packet_input", "counter", "BFD control packets received."),
    ("control_packet_output", "counter", "BFD control packets sent."),
    ("echo_packet_input", "counter", "BFD echo packets received."),
    ("echo_packet_output", "counter", "BFD echo packets sent."),
    ("session_up_events", "counter", "How often the BFD session came up."),
    ("session_down_events", "counter", "How often the BFD session went down."),
    ("zebra_notifications", "counter", "Notifications of FRR's zebra."),
)

Value = Callable[[SessionView], float | None]
"""Reads a metric from the state of a session; None omits the sample."""
_GAUGES: Final[tuple[tuple[str, str, Value], ...]] = (
    (
        "metallb_bgp_session_up",
        "1 while the session is established.",
        lambda view: float(view.state == "Established"),
    ),
    (
        "metallb_bgp_announced_prefixes_total",
        "Prefixes that are announced to the peer.",
        lambda view: view.sent,
    ),
    (
        "metallb_bfd_session_up",
        "1 while the BFD session is up.",
        lambda view: float(view.bfd == "Up") if view.bfd else None,
    ),
)
_PENDING: Final = "metallb_bgp_pending_prefixes_total"


def families(sessions: Callable[[], Sequence[SessionView]], *, native: bool) -> list[Family]:
    """Return the metrics of all sessions.

    `native`: True if the speaker itself runs BGP.  Then the only label is `peer`, otherwise also `vrf`.

    A `Family` is one Prometheus metric with all its samples.  `sessions` is called at each scrape.
    """

    def labels(view: SessionView) -> Labels:
        # In native mode the VRF is part of the label `peer`, because two VRFs may have the same address.
        name = _peer(view)
        return (f"{name}-{view.vrf}" if view.vrf else name,) if native else (name, view.vrf)

    def family(name: str, kind: Kind, text: str, value: Value) -> Family:
        def samples() -> Iterable[tuple[Labels, float]]:
            values = ((labels(view), value(view)) for view in sessions())
            return [(label, number) for label, number in values if number is not None]

        return Reported(name, text, kind, samples, ("peer",) if native else ("peer", "vrf"))

    def counter(name: str) -> Value:
        return lambda view: view.counters.get(name)

    metrics = [family(name, "gauge", text, value) for name, text, value in _GAUGES]
    metrics += [family(f"metallb_bgp_{name}", kind, text, counter(name)) for name, kind, text in _BGP]
    metrics += [family(f"metallb_bfd_{name}", kind, text, counter(name)) for name, kind, text in _BFD]
    if native:
        metrics.append(
            family(_PENDING, "gauge", "Prefixes to announce to the peer.", lambda view: view.wanted)
        )
    return metrics


def _peer(view: SessionView) -> str:
    """Return address and port in the format of Go's net.JoinHostPort, as in MetalLB's labels."""
    return f"[{view.address}]:{view.port}" if ":" in view.address else f"{view.address}:{view.port}"
