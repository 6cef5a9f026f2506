"""Settings of the speaker.

MetalLB's manifests work unchanged, because the settings have the same names.  Only Crier has the settings
whose environment variables begin with CRIER_.  In a setting, `needs` names the flag without which it has no
effect; the speaker warns about that.

Both processes of the speaker parse the same command line: the data plane, which replies to ARP and runs
gossip and BFD, and the control plane, which watches Kubernetes.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

from crier.ops.settings import flags
from crier.ops.settings.common import CommonSettings
from crier.ops.settings.flags import SettingsError

PROGRAM: Final = "crier-speaker"
DEFAULT_GOSSIP_PORT: Final = 7946
DEFAULT_HICCUP_TIME: Final = "2s"
PROBES_HOST: Final = "127.0.0.1"
"""Address on which the speaker serves its probes, which need no token.  The speaker uses the node's network,
and other hosts must not reach the probes."""
_DAY: Final = 86400

# RFC 1123 subdomain: the format of a Node's name in Kubernetes, and of a member's name in MetalLB.
_NODE_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_MAX_NODE_NAME: Final = 253

FRR_LOG_LEVELS: Final = (
    "emergencies", "alerts", "critical", "errors", "warnings", "notifications", "informational", "debugging",
)  # fmt: skip


class BgpType(StrEnum):
    """The implementations of BGP: the speaker's own, FRR in the same pod, or FRR-K8s."""

    NATIVE = "native"
    FRR = "frr"
    FRR_K8S = "frr-k8s"


class BpfHook(StrEnum):
    """Where the BPF program of --keep-connections is attached: tcx if possible (`auto`), or a tc filter."""

    AUTO = "auto"
    TC = "tc"


class ConflictPolicy(StrEnum):
    """Reactions to another host that uses one of Crier's VIPs (RFC 5227 section 2.4)."""

    DEFEND = "defend"
    """Report the conflict and announce the VIP again, at most once every 10 seconds."""
    YIELD = "yield"
    """Like `defend`, but do not announce a new VIP while another host uses it.  Check again every 10 s."""
    REPORT = "report"
    """Report the conflict and keep responding."""


def _node_name(text: str) -> str:
    if len(text) > _MAX_NODE_NAME or not _NODE_NAME.fullmatch(text):
        raise ValueError(f"{text[:_MAX_NODE_NAME]!r} is not a Kubernetes node name")
    return text


def _mark_mask(text: str) -> int:
    """Parse the bits of the packet mark that may store the gateway through which a request came."""
    mask = int(text, 0) if re.fullmatch(r"0[xX][0-9a-fA-F]{1,8}|[1-9][0-9]{0,9}", text) else 0
    if mask >> 32 or not re.fullmatch("1{3,10}0*", f"{mask:b}"):
        raise ValueError(f"{text[:40]!r} is not a mask of 3 to 10 adjacent bits, such as 0x7c")
    return mask


def _file_descriptor(text: str) -> int | None:
    if not text:
        return None
    if not re.fullmatch(r"[0-9]{1,7}", text):
        raise ValueError(f"{text!r} is not the number of a file descriptor")
    return int(text)


@dataclass(frozen=True, kw_only=True)
class Settings(CommonSettings):
    """Announces the addresses of Services of type LoadBalancer, by ARP and NDP or by BGP."""

    node_name: str = flags.setting(
        "--node-name",
        _node_name,
        env="METALLB_NODE_NAME",
        required=True,
        help="name of this Node, in the election and as a gossip member",
    )
    host: str = flags.text(
        "--host",
        env="METALLB_HOST",
        help="address of this node, advertised to gossip members if --ml-bindaddr is 0.0.0.0 or ::",
    )

    ml_bind_addr: IPv4Address | IPv6Address | None = flags.address(
        "--ml-bindaddr",
        env="METALLB_ML_BIND_ADDR",
        needs="--ml-labels",
        help="address that gossip listens on; empty: no gossip",
    )
    ml_bind_port: int = flags.port(
        "--ml-bindport",
        env="METALLB_ML_BIND_PORT",
        default=DEFAULT_GOSSIP_PORT,
        needs="--ml-bindaddr",
        help="TCP and UDP port of gossip",
    )
    ml_labels: str = flags.text(
        "--ml-labels",
        env="METALLB_ML_LABELS",
        needs="--ml-bindaddr",
        help="label selector of the speakers' Pods; empty: no gossip",
    )
    ml_secret_key_path: Path | None = flags.setting(
        "--ml-secret-key-path",
        lambda text: Path(text) if text else None,
        env="METALLB_ML_SECRET_KEY_PATH",
        metavar="PATH",
        help="directory with the gossip key in the file `secretkey`; empty: gossip is not encrypted",
    )
    ml_wan_config: bool = flags.switch(
        "--ml-wan-config", needs="--ml-bindaddr", help="use gossip timings for a wide area network"
    )
    ml_config_file: Path = flags.path(
        "--ml-config-file",
        env="CRIER_ML_CONFIG_FILE",
        default="/etc/metallb/memberlist/config.json",
        needs="--ml-bindaddr",
        help="gossip timings in MetalLB's format; the file is optional",
    )
    # Watchers are the few peers that ping a node much more often than gossip's own protocol, SWIM, does.
    ml_watch: bool = flags.switch(
        "--ml-watch",
        env="CRIER_ML_WATCH",
        default=True,
        needs="--ml-bindaddr",
        help="detect a dead node in about 0.1 s with watchers, instead of seconds with SWIM alone",
    )

    exclude_l2_file: Path = flags.path(
        "--exclude-l2-file",
        env="CRIER_EXCLUDE_L2_FILE",
        default="/etc/metallb/excludel2.yaml",
        help="YAML list of interfaces that never announce; the file is optional",
    )
    conflict_policy: ConflictPolicy = flags.enumeration(
        "--conflict-policy",
        ConflictPolicy.DEFEND,
        env="CRIER_CONFLICT_POLICY",
        help="reaction to another host that uses a VIP: announce again, leave new VIPs to it, or only report",
    )
    probe_time: int = flags.integer(
        "--probe-time",
        env="CRIER_PROBE_TIME",
        default=600,
        minimum=0,
        maximum=10_000,
        help="milliseconds for which the speaker asks the LAN whether a new VIP is in use; 0: do not ask",
    )
    self_check_interval: int = flags.integer(
        "--self-check-interval",
        env="CRIER_SELF_CHECK_INTERVAL",
        default=60,
        minimum=0,
        maximum=_DAY,
        help="seconds between two queries to the LAN about who answers for a VIP; 0: do not ask",
    )
    gratuitous_interval: int = flags.integer(
        "--gratuitous-interval",
        "--gratuitous-arp-interval",  # MetalLB's name
        env="CRIER_GRATUITOUS_INTERVAL",
        default=0,
        minimum=0,
        maximum=2**31 - 1,
        help="seconds between two announcements (GARP) of a VIP that has not moved; 0: announce only after a"
        " change; MetalLB's --gratuitous-arp-interval is the same",
    )

    failover_time: float = flags.duration(
        "--failover-time",
        env="CRIER_FAILOVER_TIME",
        default="100ms",
        minimum="10ms",
        maximum="10s",
        needs="--ml-watch",
        help="target for the time from a node's failure until others take its VIPs; a shorter time than the"
        " default applies only while all speakers keep connections",
    )
    hiccup_time: float = flags.duration(
        "--hiccup-time",
        env="CRIER_HICCUP_TIME",
        default=DEFAULT_HICCUP_TIME,
        minimum="0s",
        maximum="10s",
        help="for how long a node may be silent before its pods become unready, or a takeover may reset its"
        " connections; 0s: no wait",
    )
    stand_in_time: int = flags.integer(
        "--stand-in-time",
        env="CRIER_STAND_IN_TIME",
        default=300,
        minimum=0,
        maximum=_DAY,
        help="limit in seconds for how long a node keeps its VIPs without its speaker; 0: no peer stands in",
    )
    avoid_dead_nodes: bool = flags.switch(
        "--avoid-dead-nodes",
        env="CRIER_AVOID_DEAD_NODES",
        default=True,
        help="send connections past a dead node's pods, before Kubernetes notices its death",
    )
    avoid_dead_nodes_in_cluster: bool | None = flags.setting(
        "--avoid-dead-nodes-in-cluster",
        flags.optional_boolean,
        env="CRIER_AVOID_DEAD_NODES_IN_CLUSTER",
        metavar="BOOL",
        help="do that also for ClusterIPs and for the backends of ingress controllers; false: only for VIPs;"
        " by default true, except with --lb-class",
    )
    early_resets_in_cluster: bool = flags.switch(
        "--early-resets-in-cluster",
        env="CRIER_EARLY_RESETS_IN_CLUSTER",
        help="end open flows to ClusterIPs, and those of ingress controllers to irreplaceable pods,"
        " after --connection-wait; false: once Kubernetes drops the pod",
    )
    metallb_election: bool = flags.switch(
        "--metallb-election",
        env="CRIER_METALLB_ELECTION",
        help="choose the node of each VIP by hash, as MetalLB does; if one speaker has this flag, all do so",
    )

    keep_connections: bool = flags.switch(
        "--keep-connections",
        env="CRIER_KEEP_CONNECTIONS",
        default=True,
        help="open connections stay with their node when a VIP or a route moves; false: moves reset them, and"
        " failovers wait for --hiccup-time",
    )
    connection_wait: int = flags.integer(
        "--connection-wait",
        env="CRIER_CONNECTION_WAIT",
        default=5,
        minimum=0,
        maximum=3600,
        help="seconds of a node's silence until its VIP connections are reset, and proxies are redirected",
    )
    planned_moves: bool = flags.switch(
        "--optional-moves",
        env="CRIER_OPTIONAL_MOVES",
        default=True,
        help="move traffic off cordoned nodes and terminating pods; false: only off nodes that cannot "
        "serve it",
    )
    serving_tests: bool = flags.switch(
        "--serving-tests",
        env="CRIER_SERVING_TESTS",
        help="test a node whose clients fail, and move a VIP that fails only through that node",
    )
    balance: bool = flags.switch(
        "--balance",
        env="CRIER_BALANCE",
        help="layer 2: spread new connections over all nodes that can serve them; needs --keep-connections",
    )
    egress: bool = flags.switch(
        "--egress",
        env="CRIER_EGRESS",
        help="pods of a Service with crier.dev/egress send from its address; needs --keep-connections",
    )
    egress_pools: str = flags.text(
        "--egress-pools",
        env="CRIER_EGRESS_POOLS",
        needs="--egress",
        help="the IPAddressPools from whose addresses pods may send, separated by commas; empty: all",
    )
    answer_pings: bool | None = flags.setting(
        "--answer-pings",
        flags.optional_boolean,
        env="CRIER_ANSWER_PINGS",
        metavar="BOOL",
        help="a VIP with a ready endpoint answers pings from its own subnet; true: from all clients, past "
        "the node's firewall; false: none; needs --keep-connections",
    )
    state_dir: Path = flags.path(
        "--state-dir",
        env="CRIER_STATE_DIR",
        default="/run/crier",
        help="directory of the node in which a speaker tells the next one about its BPF program and routes",
    )
    bpffs_dir: Path = flags.path(
        "--bpffs-dir",
        env="CRIER_BPFFS_DIR",
        default="/run/crier-bpffs",
        help="the node's bpffs, in which a speaker passes its flows to the next one; it is optional",
    )
    bpf_hook: BpfHook = flags.enumeration(
        "--bpf-hook",
        BpfHook.AUTO,
        env="CRIER_BPF_HOOK",
        needs="--keep-connections",
        help="how the BPF program is attached: with tcx if the kernel has it, or always with classic tc",
    )
    remove_bpf: bool = flags.switch(
        "--remove-bpf",
        env="CRIER_REMOVE_BPF",
        help="to uninstall: remove the BPF program, routing rules and files at once, and keep no connections",
    )

    # With crier.dev/gateways, policy routing sends each reply back through the gateway of its request.
    return_path_mask: int = flags.setting(
        "--return-path-mask",
        _mark_mask,
        env="CRIER_RETURN_PATH_MASK",
        default="0x7c",
        metavar="MASK",
        help="for pools with crier.dev/gateways: 3 to 10 adjacent bits of the packet and conntrack marks",
    )
    return_path_table: int = flags.integer(
        "--return-path-table",
        env="CRIER_RETURN_PATH_TABLE",
        default=7946,
        minimum=256,
        maximum=2**31 - 1,
        help="the routing table for the first of these gateways; the others get the next numbers",
    )
    return_path_priority: int = flags.integer(
        "--return-path-priority",
        env="CRIER_RETURN_PATH_PRIORITY",
        default=200,
        minimum=1,
        maximum=32763,  # all three rules must precede that of the main table, 32766
        help="the first of the three priorities of their routing rules",
    )

    bgp_type: BgpType = flags.enumeration(
        "--bgp-type",
        BgpType.NATIVE,
        env="METALLB_BGP_TYPE",
        help="BGP implementation: the speaker itself, FRR in the same pod, or FRR-K8s",
    )
    frrk8s_namespace: str = flags.text(
        "--frrk8s-namespace",
        env="FRRK8S_NAMESPACE",
        needs="--bgp-type=frr-k8s",
        help="namespace of FRR-K8s; empty: --namespace",
    )
    frrk8s_secret_passthrough: bool = flags.switch(
        "--frrk8s-secret-passthrough",
        needs="--bgp-type=frr-k8s",
        help="FRR-K8s reads the passwords of BGP peers itself, from Secrets in its own namespace",
    )
    bgp_debounce_ms: int = flags.integer(
        "--bgp-debounce-timeout",
        env="METALLB_BGP_DEBOUNCE_TIMEOUT",
        default=3000,
        minimum=1,
        maximum=3_600_000,
        needs="--bgp-type=frr",
        help="milliseconds between a change and the reload of FRR",
    )
    frr_config_file: Path = flags.path(
        "--frr-config-file",
        env="FRR_CONFIG_FILE",
        default="/etc/frr_reloader/frr.conf",
        needs="--bgp-type=frr",
        help="configuration file that the speaker writes for FRR",
    )
    frr_reloader_pid_file: Path = flags.path(
        "--frr-reloader-pid-file",
        env="FRR_RELOADER_PID_FILE",
        default="/etc/frr_reloader/reloader.pid",
        needs="--bgp-type=frr",
        help="file with the process ID of FRR's reloader, which is signalled after a change",
    )
    frr_run_dir: Path = flags.path(
        "--frr-run-dir",
        env="CRIER_FRR_RUN_DIR",
        default="/var/run/frr",
        needs="--bgp-type=frr",
        help="directory with the vty sockets of FRR's daemons",
    )
    frr_logging_level: str = flags.choice(
        "--frr-logging-level",
        FRR_LOG_LEVELS,
        env="FRR_LOGGING_LEVEL",
        needs="--bgp-type=frr",
        help="log level of FRR's daemons; empty: the one closest to --log-level",
    )

    realtime: bool = flags.switch(
        "--realtime",
        env="CRIER_REALTIME",
        default=True,
        help="run the data plane with real-time priority (SCHED_FIFO), if CAP_SYS_NICE allows it",
    )
    dataplane_fd: int | None = flags.setting(
        "--dataplane-fd",
        _file_descriptor,
        env="CRIER_DATAPLANE_FD",
        metavar="FD",
        help="internal: the control plane's socket to the data plane",
    )
    controlplane_command: tuple[str, ...] = flags.setting(
        "--controlplane-command",
        lambda text: tuple(shlex.split(text)),
        env="CRIER_CONTROLPLANE_COMMAND",
        metavar="COMMAND",
        help="for tests: the program to start as the control plane",
    )

    def __post_init__(self) -> None:
        if self.balance and not self.keep_connections:
            raise SettingsError(
                "--balance (CRIER_BALANCE): needs --keep-connections; remove one of the two flags"
            )
        if self.egress and not self.keep_connections:
            raise SettingsError(
                "--egress (CRIER_EGRESS): needs --keep-connections; remove one of the two flags"
            )
        if self.ml_bind_addr is not None and self.ml_bind_addr.is_unspecified:
            try:
                ip_address(self.host)
            except ValueError:
                raise SettingsError(
                    f"--ml-bindaddr (METALLB_ML_BIND_ADDR): {self.ml_bind_addr} is not an address that other"
                    " members can reach; set METALLB_HOST to the node's address"
                ) from None

    @property
    def egress_pool_names(self) -> frozenset[str]:
        return frozenset(self.egress_pools.replace(",", " ").split())

    @property
    def avoids_in_cluster(self) -> bool:
        """True if the detour is not only for VIPs.  With a class, Crier shares the cluster."""
        chosen = self.avoid_dead_nodes_in_cluster
        return not self.lb_class if chosen is None else chosen

    @property
    def membership(self) -> bool:
        """True if gossip runs.  As in MetalLB, it needs both `--ml-bindaddr` and `--ml-labels`."""
        return self.ml_bind_addr is not None and self.ml_labels != ""

    @property
    def reads_bgp_passwords(self) -> bool:
        """True if the speaker reads the Secrets of BGP peers, and False if only FRR-K8s does."""
        return not (self.frrk8s_secret_passthrough and self.bgp_type is BgpType.FRR_K8S)

    @property
    def gossip_key_file(self) -> Path | None:
        """The file with the gossip key; None if gossip is not encrypted."""
        return None if self.ml_secret_key_path is None else self.ml_secret_key_path / "secretkey"


def parse_as_given(argv: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Read the settings without the values that `parse` derives from others."""
    return flags.parse(Settings, PROGRAM, argv, environ)


def parse(argv: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Read the speaker's settings.  See `flags.parse`."""
    settings = parse_as_given(argv, environ)
    if settings.remove_bpf:
        settings = replace(settings, keep_connections=False, balance=False, egress=False)
    return replace(settings, frrk8s_namespace=settings.frrk8s_namespace or settings.namespace)


def parse_or_exit() -> Settings:
    """Read the settings of this process.  If one is invalid, exit with status `flags.USAGE_STATUS`."""
    try:
        return parse(sys.argv[1:], os.environ)
    except SettingsError as problem:
        flags.exit_with_usage_error(PROGRAM, problem)
