"""Explains to the operator why a BGP session has ended or did not start.

Each text says what happened, the likely cause, and the remedy.  The parameter `local` is always this end's
address in the session.

In an `Explanation`, `is_here` says that a setting of this end can be the cause, and `is_guess` that only a
symptom was observed.  There are also texts for BFD sessions that are not up, and for routes that are not
sent.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Iterable
from typing import Final

from bgp_lite.config import PeerConfig
from bgp_lite.errors import Explanation
from bgp_lite.prefix import Family
from bgp_lite.wire.messages import Capabilities, Capability, Notification

_UNEXPECTED: Final = tuple(
    f"Unexpected Message in {state}" for state in ("OpenSent", "OpenConfirm", "Established")
)
_NAMES: Final = {
    1: ("Message Header Error", "Connection Not Synchronized", "Bad Message Length", "Bad Message Type"),
    2: (
        *("OPEN Message Error", "Unsupported Version Number", "Bad Peer AS", "Bad BGP Identifier"),
        *("Unsupported Optional Parameter", "Authentication Failure", "Unacceptable Hold Time"),
        *("Unsupported Capability", "", "", "", "Role Mismatch"),
    ),
    3: (
        *("UPDATE Message Error", "Malformed Attribute List", "Unrecognized Well-known Attribute"),
        *("Missing Well-known Attribute", "Attribute Flags Error", "Attribute Length Error"),
        *("Invalid ORIGIN Attribute", "", "Invalid NEXT_HOP Attribute", "Optional Attribute Error"),
        *("Invalid Network Field", "Malformed AS_PATH"),
    ),
    4: ("Hold Timer Expired",),
    5: ("Finite State Machine Error", *_UNEXPECTED),
    6: (
        *("Cease", "Maximum Number of Prefixes Reached", "Administrative Shutdown", "Peer De-configured"),
        *("Administrative Reset", "Connection Rejected", "Other Configuration Change"),
        *("Connection Collision Resolution", "Out of Resources", "Hard Reset", "BFD Down"),
    ),
    7: ("ROUTE-REFRESH Message Error", "Invalid Message Length"),
    8: ("Send Hold Timer Expired",),
}
"""The names of NOTIFICATION codes and their subcodes (IANA, BGP parameters).

The first name belongs to the code, the next ones to the subcodes 1, 2 and so on."""

_CONFIGURE: Final = (
    "configure the neighbor {local} with AS {asn} on the router, or set the source address that it expects"
)
_SECOND_SESSION: Final = "; or another program on this host, such as Calico or FRR, already has the session"
_MTU: Final = (
    "full-sized packets are lost on the way, because the path MTU is smaller than this host's MTU",
    "make the MTU the same on the whole path; test it with 'ping -M do -s 1472' to the router",
)
NOTIFICATIONS: Final = {
    (2, 1): ("it does not speak BGP-4", "check the router's address"),
    (2, 2): (
        "it expects another AS number than {asn} from {local}",
        "set the remote AS of this neighbor to {asn} on the router, or correct the local AS here",
    ),
    (2, 3): ("another speaker has the same router ID", "give each speaker a router ID of its own"),
    (2, 6): ("it requires another hold time", "change the hold time here or on the router"),
    (2, 7): (
        "the address families or capabilities of the two sides do not match",
        "activate the families that are announced (IPv4 or IPv6 unicast) for this neighbor on the router",
    ),
    (2, 11): (
        "it requires BGP roles (RFC 9234)",
        "turn off strict role mode for this neighbor on the router",
    ),
    (3, 8): ("it cannot reach the next hop", "check the next hop and the address this end connects from"),
    (4, 0): _MTU,  # this end's KEEPALIVEs are stuck in TCP behind a large UPDATE that never arrives
    (6, 1): (
        "it accepts fewer prefixes from this neighbor than are announced",
        "raise the prefix limit on the router, or announce fewer prefixes",
    ),
    (6, 2): ("an administrator shut this neighbor down", "enable it on the router"),
    (6, 3): ("the neighbor was removed from the router's configuration, or BGP was stopped", _CONFIGURE),
    (6, 5): ("it has no neighbor {local}, or refuses it at present" + _SECOND_SESSION, _CONFIGURE),
    (6, 7): (
        "it has another connection with {local}; if this repeats, another BGP program on this host has it",
        "stop the other program's session, or connect from another source address",
    ),
    (6, 8): ("it is short of memory or of sessions", "check the router"),
    (6, 10): (
        "BFD on the router does not receive this host's packets",
        "check the link, and that UDP ports 3784 and 4784 are open in both directions",
    ),
}
"""Likely cause and remedy for a NOTIFICATION, by its code and subcode."""
_HERE: Final = {(2, 1), (2, 2), (2, 6), (3, 8), (6, 3), (6, 5), (6, 7)}
"""The NOTIFICATIONs that a setting of this end can cause."""
_AMBIGUOUS: Final = {(2, 1), (4, 0), (6, 3), (6, 5), (6, 7), (6, 10)}
"""The NOTIFICATIONs that routers send for several causes."""


def describe(notification: Notification) -> str:
    """Return the RFC's name of a NOTIFICATION, and the text from the router's operator (RFC 9003)."""
    code, subcode, data = notification.code, notification.subcode, notification.data
    names = _NAMES.get(code, ("Unknown Error",))
    subname = names[subcode] if 0 < subcode < len(names) else ""
    text = f"{names[0]}{'/' if subname else ''}{subname} ({code}/{subcode})"
    match code, subcode:
        # Administrative Shutdown or Reset: a length and a text.
        case 6, 2 | 4 if data:
            words = data[1 : 1 + data[0]].decode(errors="replace")
            text += f": {''.join(letter for letter in words if letter.isprintable())}"
        # Maximum Number of Prefixes Reached: AFI, SAFI and the limit.
        case 6, 1 if len(data) == 7:
            text += f": at most {int.from_bytes(data[3:], 'big')}"
        # Unsupported Capability: the capability.
        case 2, 7 if data:
            text += f": {_capability(data)}"
    return text


def _capability(data: bytes) -> str:
    """Return the name of the first capability that a NOTIFICATION 2/7 complains about (RFC 5492 §5)."""
    if data[0] not in set(Capability):
        return f"capability {data[0]}"
    if data[0] == Capability.MULTIPROTOCOL and len(data) >= 6:
        afi, _, safi = struct.unpack_from("!HBB", data, 2)
        return f"address family {family_name(afi, safi)}"
    return Capability(data[0]).name.lower().replace("_", " ")


def family_name(afi: int, safi: int) -> str:
    """Return the name of an address family, such as "IPv4 unicast" or "AFI 25 SAFI 70"."""
    afis, safis = {1: "IPv4", 2: "IPv6"}, {1: "unicast", 2: "multicast", 4: "labeled unicast", 128: "VPN"}
    return f"{afis[afi]} {safis[safi]}" if afi in afis and safi in safis else f"AFI {afi} SAFI {safi}"


def notification_received(notification: Notification, *, asn: int, local: str) -> Explanation:
    """Explain a NOTIFICATION from the router.  `asn` is the AS number of this end."""
    key, what = (notification.code, notification.subcode), f"the router sent {describe(notification)}"
    cause, remedy = NOTIFICATIONS.get(key, ("", ""))
    is_guess = key in _AMBIGUOUS
    return _explain(what, cause, remedy, is_here=key in _HERE, is_guess=is_guess, asn=asn, local=local)


def connect_failed(config: PeerConfig, router: str, problem: OSError | None) -> Explanation:
    """Explain why the TCP connection to the router failed.  `problem` is None after a timeout."""
    where = f"{router} port {config.port}"
    if problem is None or problem.errno == errno.ETIMEDOUT:
        return _connect_timed_out(config, where)
    reason = problem.strerror or str(problem)
    cause, remedy = "", ""
    match problem.errno:
        case errno.ECONNREFUSED:
            cause = "BGP does not run on the router, or not at this address and port"
            remedy = "start it, or correct the address or port"
        case errno.EHOSTUNREACH:
            cause = "no host answers at this address"
            remedy = "check the address, the link and the VLAN"
        case errno.ENETUNREACH:
            cause = "this host has no route to the router"
            remedy = "add a route, or correct the address"
        case errno.EADDRNOTAVAIL:
            cause = "this host does not have the source address {source}"
            remedy = "correct the source address, or remove it from the configuration"
        case errno.ENOPROTOOPT if config.password is not None:
            cause = "the kernel has no TCP MD5 signatures (CONFIG_TCP_MD5SIG)"
            remedy = "use another kernel, or no password"
        case errno.EPERM | errno.EACCES:
            cause, remedy = "a firewall on this host rejects the packets", "allow TCP to the router's port"
        case errno.ENODEV | errno.ENXIO:
            cause, remedy = "there is no interface {scope}", "correct the interface or VRF"
    # Remove the address that trio puts in front of the kernel's text, because `where` has it already.
    what = f"cannot connect to {where}: {reason.rpartition('): ')[2]}"
    is_guess = problem.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH)
    is_here = is_guess or problem.errno in (errno.ENETUNREACH, errno.EADDRNOTAVAIL)
    return _explain(
        what, cause, remedy, is_here=is_here, is_guess=is_guess, source=config.source, scope=config.scope
    )


def _connect_timed_out(config: PeerConfig, where: str) -> Explanation:
    if config.password is None:
        cause = "a firewall drops the packets, or the router expects a password"
        remedy = "open the port in both directions, or configure the password here, too"
    elif config.password != config.password.strip():
        cause = "the password here begins or ends with a blank or a newline, and the router's does not"
        remedy = "store the password without it (printf or echo -n, not echo)"
    else:
        cause = "the router has another password for this neighbor, or none, or a firewall drops the packets"
        remedy = "set the same password on both sides, and open the port in both directions"
    return _explain(f"no answer from {where}", cause, remedy, is_here=config.password is None, is_guess=True)


def no_open(config: PeerConfig, local: str, what: str, *, distant: bool) -> Explanation:
    """Explain why a connection ended before the router had sent an OPEN.

    `what` says how it ended.  `distant` is True if the router is not on one of this host's networks.
    """
    if distant and config.peer_as not in (config.local_as, "internal"):
        cause = "the router is several hops away and takes this neighbor for a direct one"
        remedy = "set ebgp-multihop (BIRD, GoBGP: multihop) for {local} on the router"
    else:
        cause = "it has no neighbor {local}, has disabled it, or activates no address family for it"
        remedy = _CONFIGURE
    is_here = remedy is _CONFIGURE
    cause += _SECOND_SESSION
    return _explain(what, cause, remedy, is_here=is_here, is_guess=True, asn=config.local_as, local=local)


def connection_lost(problem: OSError | None, *, hold_time: float) -> Explanation:
    """Explain why a connection ended after the router had sent its OPEN.

    `problem` is None if the router has closed the connection.  `hold_time` is the negotiated one.
    """
    if problem is None or problem.errno == errno.ECONNRESET:
        cause = "its BGP process ended or restarted"
        return _explain("the router closed the connection without a NOTIFICATION", cause, "", is_guess=True)
    if problem.errno == errno.ETIMEDOUT:
        # If there is a hold timer, it has not expired.  So small KEEPALIVEs pass, and large packets do not.
        cause, remedy = _MTU if hold_time else ("the router or the path to it is down", "check both")
        return _explain("the router does not acknowledge what this end sends", cause, remedy, is_guess=True)
    return Explanation(f"connection lost: {problem.strerror or problem}")


def no_common_family(wanted: Iterable[Family], theirs: Capabilities) -> Explanation:
    """Explain that the router supports none of the wanted address families.  `theirs` comes from its OPEN."""
    # Pairs of AFI and SAFI.  SAFI 1 is unicast.
    offered = sorted({(int(family), 1) for family in theirs.families} | theirs.other_families)
    names = ", ".join(family_name(*family) for family in offered[:4])
    what = f"the router speaks no address family of this session, only {names}"
    return _explain(what, "", f"activate {family_name(min(wanted), 1)} for this neighbor on the router")


def hold_timer_expired(seconds: float) -> Explanation:
    """Explain that the session ended because the router has sent nothing for `seconds`, the hold time."""
    cause = "its BGP process hangs, or the path to it is down"
    what = f"hold timer expired: the router sent nothing for {seconds:g} s"
    return _explain(what, cause, "check both", is_guess=True)


def routes_withheld(family: Family, *, negotiated: bool, has_next_hop: bool = False) -> Explanation:
    """Explain why routes of an address family are not sent although the session is up.

    `negotiated` is True if both sides support the family.  `has_next_hop` is True if the session has a next
    hop for it.  Then only the routes that set an IPv6 next hop of their own are not sent.
    """
    name = family_name(family, 1)
    if negotiated and has_next_hop:
        cause = "their next hop is an IPv6 address, and the router does not support that (RFC 8950)"
        remedy = "enable extended next hops for this neighbor on the router, or use an IPv4 next hop"
    elif negotiated:
        cause = "the interface of this session has no address of the family to be their next hop"
        remedy = "add an address, or configure the next hop"
    else:
        cause = "the router does not exchange this family with this neighbor"
        remedy = "activate {name} for this neighbor on the router"
    return _explain(
        f"{name} routes are not sent", cause, remedy, is_here=negotiated and not has_next_hop, name=name
    )


def bfd_not_up(
    router: str, port: int, *, heard: bool, is_off: bool, rejected: bool, low_ttl: int
) -> Explanation:
    """Explain why a BFD session is not up.  `port` is the UDP port of the session.

    `heard` is True if the router's packets arrive, and `is_off` if they say that BFD is shut down there.
    `rejected` is True if the router's kernel has rejected a packet.  `low_ttl` is the TTL with which packets
    arrived that were dropped for it, or 0.
    """
    if is_off:
        what, cause, remedy = f"{router} has shut BFD down", "", "enable it on the router"
    elif low_ttl:
        what = f"BFD packets from {router} arrive with TTL {low_ttl}"
        cause = "the router is more than one hop away"
        remedy = "configure multihop on both sides, or a lower minimum TTL"
    elif heard:
        what = f"{router} does not receive this host's BFD packets"
        cause = f"a firewall drops UDP port {port}, or the router expects another source address"
        remedy = "open the port in both directions, and compare the addresses"
    elif rejected:
        what = f"{router} rejects UDP port {port}"
        cause, remedy = "BFD does not run there", "start BFD on the router"
    else:
        what = f"no BFD packet has arrived from {router}"
        cause = "the router has no BFD for this neighbor, only one side has multihop, or a firewall drops UDP"
        cause += f" port {port}"
        remedy = "configure BFD and multihop alike on both sides, and open the port in both directions"
    is_observed = is_off or bool(low_ttl) or (rejected and not heard)
    return _explain(what, cause, remedy, is_guess=not is_observed)


def router_awaits_bfd() -> Explanation:
    """Explain that the router closes connections until BFD is up, as some versions of FRR do since 10.2."""
    what = (
        "the router closed the connection before it sent an OPEN, and its BFD session with this host is down"
    )
    cause = "it opens no BGP session until BFD is up"
    remedy = "run BFD with it here, too, or turn it off for this neighbor on the router"
    return _explain(what, cause, remedy, is_here=True, is_guess=True)


def bfd_awaited(router: str) -> Explanation:
    """Explain that FRR on this host opens no session with the router."""
    what, cause = f"BFD with {router} is down", "FRR opens no BGP session until it is up"
    return _explain(
        what, cause, "configure BFD for this neighbor on the router, too, or turn it off here", is_here=True
    )


def bfd_of_another_program(router: str) -> Explanation:
    """Explain that this process must not start BFD, because the router has only one session for both."""
    what = f"another program on this host, such as FRR or BIRD, has a BFD session with {router}"
    remedy = "turn off BFD for this peer here or there, or use another source address here"
    return Explanation(what, remedy, is_here=True)


def _explain(
    what: str,
    cause: str,
    remedy: str,
    *,
    is_here: bool = False,
    is_guess: bool = False,
    local: str = "",
    **values: object,
) -> Explanation:
    """Join the parts.  `values` has the values for placeholders in `cause` and `remedy`."""
    # `{local}` stays a placeholder until the text is printed, so that equal faults of hosts have equal texts.
    cause, remedy = (text.format(local="{local}", **values) for text in (cause, remedy))
    return Explanation(f"{what}. Likely cause: {cause}" if cause else what, remedy, is_here, local, is_guess)
