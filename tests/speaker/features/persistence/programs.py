"""The real BPF program of one node, with maps that the speaker's own code fills."""

from __future__ import annotations

import os
import random
from pathlib import Path

from crier.documents.port_clients import Port
from crier.net.ebpf import libbpf
from speaker.features.persistence import contents
from speaker.features.persistence.kernel import loader, shares
from speaker.features.persistence.kernel.flows import FlowTables
from speaker.features.persistence.kernel.layout import Flow, FlowKey, Mode, PortFlag, VipFlag
from speaker.features.persistence.kernel.memory import Sizes
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id
from speaker.features.persistence.kernel.program import PersistenceProgram, make_settings
from speaker.features.persistence.kernel.shares import Share, make_weights
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.vips import ServiceFacts
from speaker.ipc.messages import MemberStatus

VIPS = ("10.77.0.200", "fd77::200")
IDLE_VIPS = ("10.77.0.201", "fd77::201")
"""No node accepts these."""
NODES = ("a", "b", "c")
PORT = 5000
SMALL = Sizes(4096, 4096, 4096, 4096)
NO_BPFFS = Path("/nonexistent/pins")
EXTRA_TIME = 3600
"""The kernel forgets nothing during a test, so a pause of the machine changes no result."""
_FILLED = ("connections", "streams", "clients", "recent", "fragments", "unclaimed", "spares", "overflow")


def load_without_second_copy(pin_dir, sizes):
    """Let both copies be the same program, which halves the time in the kernel's verifier."""
    real, first = libbpf.load, []

    def load(path, **options):
        if first:
            return libbpf.Loaded(*({name: os.dup(fd) for name, fd in named.items()} for named in first[0]))
        first.append(real(path, **options))
        return first[0]

    libbpf.load = load
    try:
        return loader.load(pin_dir, sizes)
    finally:
        libbpf.load = real


class LoadedProgram:
    """`mac` and `link` belong to the node's only LAN interface.  `can_overtake` other programs at a hook."""

    def __init__(self, name, link, sizes=SMALL, pin_dir=NO_BPFFS, *, can_overtake=False):
        self.name, self.link, self.mac = name, link, link.mac
        self.descriptors = (loader.load if can_overtake else load_without_second_copy)(pin_dir, sizes)
        self.program = PersistenceProgram(self.descriptors)
        self.tables = FlowTables(self.program.maps, pin_dir, sizes.overflow, sizes.streams)
        self.settings = make_settings(name, 5, spreads=False)
        self.services = ServiceFacts()
        self._shares = {}

    def close(self):
        self.tables.close()
        for fd in self.descriptors.list_all():
            os.close(fd)

    def reset(self, others):
        """Forget all flows, and keep `VIPS` with these nodes."""
        for name in _FILLED:
            for key in self.program.maps[name].read():
                self.program.maps[name].delete(key)
        self.tables.close()
        for name in ("limits", "counters", "known_clients"):
            self.program.maps[name].put(bytes(4), bytes(self.program.maps[name].value_size))
        self.program.forget_all_tests()
        self.program.write({"traffic": {}, "ports": {}, "peers": {}, "ping_ranges": {}})
        self.start(others)

    def start(self, others):
        self.settings = make_settings(self.name, 5, spreads=False)
        self.configure(mode=Mode.ACTIVE, extra_time=EXTRA_TIME, speaker_until=1 << 62)
        self.program.maps["lease"].put(bytes(4), (1 << 62).to_bytes(8, "little"))
        udp_ports = {Port(vip, "UDP", port): PortFlag(0) for vip in VIPS for port in (PORT, PORT + 1)}
        self.services = ServiceFacts(dict.fromkeys(VIPS + IDLE_VIPS, VipFlag(0)), udp_ports)
        self.program.write({"links": contents.list_links([self.link])})
        self.write_vips()
        self.write_shares({})
        self.set_peers(others)

    def configure(self, **settings):
        self.settings = self.settings._replace(**settings)
        self.program.write_settings(self.settings)

    def write_vips(self, former="", settled=(), announced=None, scope=None):
        owners = dict.fromkeys(VIPS, node_id(former)) if former else {}
        inputs = contents.VipInputs(self.services.vips, owners, set(settled), announced, scope)
        self.program.write({"vips": contents.list_vips(inputs)})

    def write_shares(self, wanted):
        tables = shares.Tables()
        entries = tables.list_entries(wanted)
        inputs = contents.PortInputs(self.services.ports, wanted, tables.of_ports, egress_ports={})
        self.program.write({**entries, "ports": contents.list_ports(inputs)})
        self.configure(spreads=bool(wanted))
        self._shares = wanted

    def set_shares(self, weights, *, sticky=False, of_second=None):
        """Balance two Services, on `PORT` and the next one, by these weights of the nodes."""
        ports = {PORT: weights, PORT + 1: of_second or weights}
        self.write_shares(
            {
                Port(vip, protocol, port): Share(make_weights(each), sticky)
                for vip in VIPS
                for protocol in ("TCP", "UDP", "SCTP")
                for port, each in ports.items()
            }
        )

    def lose_pods(self):
        self.services.ports |= {
            Port(vip, kind, PORT): PortFlag.GONE for vip in VIPS for kind in ("TCP", "UDP")
        }
        self.write_shares(self._shares)

    def set_peers(self, others, silent=(), ready=NODES, *, confirm=False, first=()):
        """Write the entries that `Paths` makes if these nodes have replied to its tests.

        `confirm`: they know the signal CONFIRM.  `first`: the nodes that a search asks first, in this order.
        """
        paths = Paths(self.name, 5.0, random.Random(1))
        paths.set_links([self.link])
        macs = {each.name: (each.mac,) for each in others}

        def members(unreachable):
            return [
                MemberStatus(
                    name, "", 0, "alive", name not in unreachable, balances=name in ready, keeps=True
                )
                for name in macs
            ]

        paths.set_members(members(()), macs, 0.0)
        tests = {test.number for test in paths.tick(0.0, {})}
        paths.handle_replies(tests, 0.0, tests if confirm else set())
        for at, name in enumerate(first):
            paths.search_first([node_id(name)], -at)
        paths.set_members(members(silent), macs, 1.0)
        self.program.write(paths.list_entries())
        self.configure(takes_new=self.name in ready)

    @property
    def counters(self):
        return self.program.read_counters()

    def read(self, name):
        entries = self.program.maps[name].read()
        return {FlowKey.unpack(key): Flow.unpack(value) for key, value in entries.items()}

    def change_flows(self, name, change):
        for key, flow in self.read(name).items():
            self.program.maps[name].put(key.pack(), change(flow).pack())

    def count_served(self):
        return sum(flow.node == NO_NODE for flow in self.read("connections").values())

    def count_forwarded(self):
        """Return the number of connections that a search has found on another node."""
        return sum(flow.node != NO_NODE for flow in self.read("connections").values())
