"""The settings of the lab's imitation of an eBPF network plugin such as Cilium, and the flags for them.

Tests and benchmarks use the plugin to check that the BPF program of the speaker works next to another one.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from typing import Final, Literal

ATTACHED: Final = "attached"
"""The line that the plugin prints when its programs serve."""


@dataclass(frozen=True, slots=True)
class PluginSettings:
    """How the plugin attaches its programs, and which habits of Cilium it imitates."""

    hook: Literal["tcx", "tc"] = "tcx"
    """With `tc`, the speakers use classic tc, too, as on a kernel without tcx."""
    starts: Literal["before", "after"] = "before"
    """The plugin attaches its programs before or after the speaker of its node does."""
    health: bool = False
    """If True, the plugin responds on kube-proxy's health port, as Cilium can."""
    drops_other_ports: bool = False
    """If True, it drops TCP and UDP for a VIP's ports that no Service has, and so the replies of egress.
    Cilium does that unless it has `defaultLBServiceIPAM=none`."""


def add_plugin_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--plugin",
        choices=("tcx", "tc"),
        help="instead of kube-proxy, an imitation of an eBPF plugin at this hook",
    )
    parser.add_argument(
        "--plugin-starts", choices=("before", "after"), default="before", help="before or after the speaker"
    )


def plugin_of(options: argparse.Namespace) -> PluginSettings | None:
    return PluginSettings(options.plugin, options.plugin_starts) if options.plugin else None
