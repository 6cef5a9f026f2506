"""Connects the speakers' simulation with the network, Kubernetes and the clients, and performs the events."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from crier.kube.model.incidents import Incident
from crier.net.packets import ip_to_bytes
from memberlist.effects import Effect as GossipEffect
from memberlist.effects import MonitorHosts
from memberlist.testing import Host
from speaker.dataplane.desired_state import DecodedState
from speaker.dataplane.effects import Command, Effect, Snapshot
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.peers.pinger import Target as PingTarget
from speaker.dataplane.peers.reboots import PORTS as KUBELET_PORTS
from speaker.ipc.messages import Vip
from tests.speaker.cluster_simulation.connections import Connections, Target
from tests.speaker.cluster_simulation.control_plane import ControlPlane
from tests.speaker.cluster_simulation.kubernetes import Kubernetes, Pod, View
from tests.speaker.cluster_simulation.network import LATE_PORT_TIME, OUTSIDE, Network, Span
from tests.speaker.cluster_simulation.stories import START, Event, Kind, Story
from tests.speaker.speaker_simulation import GATEWAY, Speaker, SpeakerSimulation

STEP: Final = 0.5
"""Seconds between two rounds of Kubernetes, the busy clients and the oracles."""
STAND_IN_TIME: Final = 300.0
MAX_KUBELET_DELAY: Final = 15.0
"""Seconds after a boot by which the kubelet runs, however late the speaker is."""
STOP_TIME: Final = 2.0
"""Seconds after which the kubelet kills a speaker that has not stopped."""
FLUSH_TIME: Final = 0.5
"""Seconds that a stopping speaker needs to tell its peers."""
CONNECTIONS_PER_SECOND: Final = 0.4


@dataclass(slots=True)
class Machine:
    """The state of a node that outlasts its speaker."""

    view: View
    power_faults: int = 0
    """Number of present events that keep it off."""
    paused_until: float = 0.0
    frozen_until: float = 0.0
    """Until then, no process runs.  That includes its pauses."""
    has_kubelet: bool = True
    kubelet_due_at: float = 0.0
    stops_at: float = 0.0
    speaker_due_at: float = 0.0
    speaker_started_at: float = 0.0
    """When the first speaker of this boot has started; infinite before that."""
    speaker_was_late_at: float = -inf
    """The last time at which that speaker was more than a minute later than the kubelet."""
    control_plane_due_at: float = 0.0
    control_plane: ControlPlane | None = None
    without_speaker: list[Span] = field(default_factory=list)
    """When its speaker, or only the control plane, was down."""
    frames: int = 0
    incidents: Sequence[Incident] = ()
    """The report in its speaker's Lease."""
    has_program: bool = False
    """True if the BPF program of connection persistence is attached.  The next fields are its maps."""
    paths: set[str] = field(default_factory=set)
    met_at: dict[str, float] = field(default_factory=dict)
    """When it has first had a path to each node since its boot."""
    has_silent_path: bool = False
    added_flows: int = 0
    state_file: tuple[Any, ...] = ()


class World(SpeakerSimulation):
    """The cluster of one story.  Each call of `step` lets some time pass."""

    def __init__(self, story: Story, write_trace: Callable[[str], None] | None = None) -> None:
        self.story, self.site, self.names = story, story.site, story.site.names
        self._write_trace, self.is_traced = write_trace, write_trace is not None
        self.lan = Network(self.site)
        self.machines: dict[str, Machine] = {}
        self._api_faults = 0
        self._resting: dict[str, Host] = {}
        """The members whose pings to hosts are skipped, because all would get a reply."""
        self._known_pods: set[Pod] = set()
        super().__init__(
            seed=story.seed,
            size=self.site.size,
            vips=len(self.site.services),
            stand_in_time=STAND_IN_TIME,
            without_persistence=() if self.site.has_persistence else self.names,
            dead_node_reclaim_time=0.001,
        )
        self.connections = Connections(self)
        for event in story.events:
            self.call_at(event.at, partial(self._begin, event))

    # ------------------------------------------------------------------------------------------ the truth

    def is_running(self, name: str) -> bool:
        """Return whether a node's kernel runs."""
        machine = self.machines[name]
        return not machine.power_faults and self.now >= machine.paused_until

    def is_working(self, name: str) -> bool:
        """Return whether a node has booted, and its processes run."""
        machine = self.machines[name]
        return machine.has_kubelet and self.now >= machine.frozen_until

    def reaches(self, sender: str, name: str) -> bool:
        return self.is_running(name) and self.lan.connects(sender, name)

    def reaches_api(self, name: str) -> bool:
        return not self._api_faults and self.lan.connects(name, OUTSIDE)

    def gateway_replies(self, name: str) -> bool:
        return self.site.has_gateway and self.lan.connects(name, OUTSIDE)

    def ask_kernel(self, sender: str, name: str, handle_reply: Callable[[], None]) -> None:
        """Send a packet to which a node's kernel replies.  After a pause, it replies late."""
        machine = self.machines[name]
        if machine.power_faults or not self.lan.connects(sender, name):
            return
        if self.now < machine.paused_until:
            self.call_at(machine.paused_until, partial(self.ask_kernel, sender, name, handle_reply))
        else:
            handle_reply()

    def count_frames(self, name: str) -> int:
        """Read a node's counter of received frames."""
        peers = (other for other in self.names if other != name and (other, name) not in self.lan.cut)
        machine = self.machines[name]
        machine.frames += self.site.has_guests or any(map(self.is_running, peers))
        return machine.frames

    def list_claims(self, service: int) -> set[str]:
        """Return the nodes that the clients find when they ask for a Service's VIP."""
        vip = self.kubernetes.view.vips[service].address
        speakers = (each for each in self.speakers.values() if vip in each.answering and each.host.running)
        return {
            each.answering[vip]
            for each in speakers
            if self.is_working(each.name) and self.lan.connects(each.name, OUTSIDE)
        }

    def find_control_plane(self, name: str) -> ControlPlane | None:
        plane = self.machines[name].control_plane
        return plane if plane is not None and plane.is_running else None

    def list_control_planes(self) -> list[ControlPlane]:
        return list(filter(None, map(self.find_control_plane, self.names)))

    def trace(self, text: str) -> None:
        if self._write_trace is not None:
            self._write_trace(f"{self.now:9.3f}  {text}")

    def call_at(self, at: float, action: Callable[[], None]) -> None:
        self._at(at, action)

    def perform(self, speaker: Speaker, effects: Iterable[Effect]) -> None:
        self._act(speaker, effects)

    # ------------------------------------------------------------------------------------ the passing time

    def step(self) -> None:
        """Let the kubelets, the API server and the clients act, and then the speakers for `STEP` seconds."""
        if not self._api_faults:
            self._run_kubernetes()
        for name in self.names:
            self._supervise(name)
        for plane in self.list_control_planes():
            plane.call_at(self.now, plane.send_absent_nodes)
        self.connections.review()
        if self.now >= START / 2:
            self._open_connections()
        self.run(STEP)

    def _run_kubernetes(self) -> None:
        reporting = {name for name in self.names if self.is_working(name) and self.reaches_api(name)}
        for service, vip in enumerate(self.kubernetes.view.vips):
            owners = [name for name in self.responders(vip.address) if name in reporting]
            is_final = len(owners) == 1 and not self.is_temporary(vip.address, owners[0])
            self.kubernetes.place(
                service, self.speakers[owners[0]].answering[vip.address] if is_final else None
            )
        before = self.kubernetes.view
        self.kubernetes.update(reporting, self.now)
        if self.is_traced and (view := self.kubernetes.view) is not before:
            pods = " ".join(f"s{pod.service}@{pod.node}" for pod in view.pods)
            placed = [vip.placement for vip in view.vips]
            self.trace(f"Kubernetes has the pods {pods}, leaving {sorted(view.leaving)}, placed on {placed}")

    def _supervise(self, name: str) -> None:
        """Start the processes that are due, and update the watches.  All of that needs the API server."""
        machine, now, view = self.machines[name], self.now, self.kubernetes.view
        if not machine.power_faults and machine.kubelet_due_at + 60 < now < machine.speaker_started_at:
            machine.speaker_was_late_at = now
        if machine.power_faults or now < machine.frozen_until or not self.reaches_api(name):
            return
        if not machine.has_kubelet and now >= machine.kubelet_due_at:
            machine.has_kubelet = True
            self.kubernetes.start_kubelet(name, now)
            for port in KUBELET_PORTS:
                del self.port_errors[name, port]
        before, machine.view = machine.view, view
        if not self.hosts[name].running:
            if not machine.has_kubelet or now < machine.speaker_due_at:
                return
            self.trace(f"the speaker of {name} starts")
            machine.speaker_started_at = min(machine.speaker_started_at, now)
            self.start(name)
            self._wake_pings()
        speaker = self.speakers[name]
        if (plane := self.find_control_plane(name)) is not None:
            if view is not before:
                self._configure(speaker)
                plane.handle_view(view)
        elif now >= machine.control_plane_due_at and not speaker.stops:
            machine.control_plane = ControlPlane(self, speaker, view)
            machine.has_program = self.site.has_persistence
            self._configure(speaker)
            if machine.without_speaker:
                machine.without_speaker[-1].end = now

    def _open_connections(self) -> None:
        for pod in self.kubernetes.view.pods:
            if pod not in self._known_pods:
                self._known_pods.add(pod)
                for target in (Target.VIP, Target.VIP, Target.CLUSTER_IP, Target.CLUSTER_IP):
                    self.connections.connect(pod, target)
        if self.now < self.story.end and self._chance.random() < CONNECTIONS_PER_SECOND * STEP:
            self.connections.connect_at_random()

    # ----------------------------------------------------------------------------------------- the events

    def _begin(self, event: Event) -> None:
        self.trace(f"EVENT: {event}")
        match event.kind:
            case Kind.SWITCH_REBOOT | Kind.SPLIT | Kind.MUTE | Kind.DEAF:
                self.lan.faults.append(event)
                self.at(event.seconds, partial(self._repair_network, event))
            case Kind.API_OUTAGE:
                self._api_faults += 1
                self.at(event.seconds, self._restart_api)
            case _:
                for number in event.nodes:
                    self._begin_on_node(event, f"n{number}")
        self._update_network()

    def _begin_on_node(self, event: Event, name: str) -> None:
        machine, until = self.machines[name], self.now + event.seconds
        match event.kind:
            case Kind.POWER_OFF:
                self._cut_power(name)
                self.call_at(until, partial(self._restore_power, name, event.delay))
            case _ if machine.power_faults:
                pass
            case Kind.PAUSE | Kind.HANG:
                machine.frozen_until = max(machine.frozen_until, until)
                self.freeze(name, event.seconds)
                if event.kind is Kind.PAUSE:
                    self.hosts[name].paused_until = machine.paused_until = max(machine.paused_until, until)
                    self.call_at(until, self._update_network)
            case Kind.DRAIN:
                self._drain(name, until)
            case _ if self.now >= machine.frozen_until and self.hosts[name].running:
                self._end_process(event.kind, name, until)

    def _end_process(self, kind: Kind, name: str, until: float) -> None:
        machine, speaker = self.machines[name], self.speakers[name]
        self._end_control_plane(machine)
        if kind is Kind.CONTROL_PLANE_RESTART:
            machine.control_plane_due_at = until
            return
        machine.speaker_due_at = until
        if kind is Kind.CRASH:
            self.crash(name)
        elif not speaker.stops:
            machine.stops_at = self.now + FLUSH_TIME
            self.stop(name)
            self.at(FLUSH_TIME, partial(self._when_awake, self._end_if_stopped, speaker))
            self.at(STOP_TIME, partial(self._when_awake, lambda _: self.crash(name), speaker))

    def _end_control_plane(self, machine: Machine) -> None:
        if machine.control_plane is not None:
            machine.control_plane.end()
            machine.control_plane = None
            machine.without_speaker.append(Span(self.now))

    def _cut_power(self, name: str) -> None:
        machine = self.machines[name]
        machine.power_faults += 1
        machine.speaker_started_at = inf
        machine.has_kubelet = machine.has_program = machine.has_silent_path = False
        machine.paths, machine.met_at, machine.state_file = set(), {}, ()
        machine.frozen_until = machine.paused_until = self.hosts[name].paused_until = 0.0
        self.port_errors |= {(name, port): ConnectionRefusedError() for port in KUBELET_PORTS}
        self._end_control_plane(machine)
        self.power_off(name)
        self.kubernetes.lose_pods(name)
        self.connections.handle_power_loss(name)

    def _restore_power(self, name: str, speaker_delay: float) -> None:
        machine = self.machines[name]
        machine.power_faults -= 1
        if not machine.power_faults:
            self.trace(f"the kernel of {name} runs")
            machine.kubelet_due_at = self.now + min(speaker_delay, MAX_KUBELET_DELAY)
            machine.speaker_due_at = self.now + speaker_delay
            self.dead_nodes.discard(name)
            self.hosts[name].powered = True
            self._update_network()

    def _drain(self, name: str, until: float) -> None:
        cordons = self.kubernetes.cordons
        if not self.is_working(name) or not self.reaches_api(name):
            return
        cordons.append(name)
        self.call_at(until, partial(cordons.remove, name))
        if targets := [each for each in self.names if self.is_working(each) and each not in cordons]:
            self.connections.close(self.kubernetes.evict(name, self._chance.choice(targets), self.now))

    def _restart_api(self) -> None:
        self._api_faults -= 1
        self.kubernetes.skip_outage(self.now)

    def _repair_network(self, event: Event) -> None:
        self.trace(f"OVER: {event}")
        self.lan.faults.remove(event)
        if event.delay:
            self.lan.late_ports.append(event)
            self.at(event.delay, partial(self._open_late_ports, event))
            self.at(LATE_PORT_TIME, self._update_network)
        self._update_network()

    def _open_late_ports(self, event: Event) -> None:
        self.trace("the late ports work")
        self.lan.late_ports.remove(event)
        self._update_network()

    def _update_network(self) -> None:
        self.lan.update(set(filter(self.is_running, self.names)), self.now)
        self.network.cut = self.lan.cut
        self._wake_pings()

    # --------------------------------------------------------------- what differs from `SpeakerSimulation`

    def _make_vips(self, count: int, tiers: tuple[int, ...]) -> tuple[Vip, ...]:
        orders = (tuple(self._chance.sample(self.names, len(self.names))) for _ in range(count))
        self.kubernetes = Kubernetes(self.site, orders)
        self.machines = {name: Machine(self.kubernetes.view) for name in self.names}
        self.flags = replace(self.flags, connection_wait=self.site.wait)
        return self.kubernetes.view.vips

    def _decode(self, name: str) -> DecodedState:
        view = self.machines[name].view
        state = DecodedState(
            generation=1 + int(self.now / STEP),
            node_count=self.site.size,
            leaving=view.leaving,
            cordoned=view.leaving,
        )
        for vip in view.vips:
            state.add(vip, ip_to_bytes(vip.address), name)
        return state

    def _read_links(self, name: str) -> LinkState:
        return replace(super()._read_links(name), default_gateways=(GATEWAY,) * self.site.has_gateway)

    def _perform_effect(self, speaker: Speaker, effect: Effect) -> None:
        if effect is Snapshot.MEMBERS:
            if (plane := self.machines[speaker.name].control_plane) is not None:
                plane.request_members()
        elif effect is Command.READ_FRAME_COUNTER:
            speaker.core.handle_frame_count(self.count_frames(speaker.name), self.now)
        elif not isinstance(effect, Snapshot):
            super()._perform_effect(speaker, effect)

    def _ask_gateway(self, speaker: Speaker, target: PingTarget) -> None:
        if self.gateway_replies(speaker.name):
            self.machines[speaker.name].frames += 1
            super()._ask_gateway(speaker, target)

    def _end_if_stopped(self, speaker: Speaker) -> None:
        if self.now >= self.machines[speaker.name].stops_at:
            super()._end_if_stopped(speaker)

    def _join(self, speaker: Speaker, name: str) -> None:
        if self.reaches(speaker.name, name):  # otherwise the list of members would be built in vain
            super()._join(speaker, name)

    def _look(self) -> None:
        """Keep no records of the VIPs, because `Connections` follows them."""

    # ------------------------------------------------------------------- skipping pings that change nothing

    def _ping_hosts(self, host: Host) -> None:
        """Rest while all hosts reply, as the real driver does not call the monitor then either."""
        names = map(self._by_address.__getitem__, host.monitor.addresses)
        if (
            host.monitor.are_all_responsive
            and host.running
            and all(self.reaches(host.name, name) for name in names)
        ):
            self._resting[host.name] = host
        else:
            super()._ping_hosts(host)

    def _wake_pings(self) -> None:
        for name in list(self._resting):
            self._wake_pings_of(name)

    def _wake_pings_of(self, name: str) -> None:
        host = self._resting.pop(name)
        at = self.now + host.monitor.shortest_interval * self._random()
        host.monitor.skip_to(at + host.clock)
        self._at(at, partial(self._ping_hosts, host))

    def _perform(self, host: Host, effects: Sequence[GossipEffect]) -> None:
        super()._perform(host, effects)
        if MonitorHosts in map(type, effects) and host.name in self._resting:
            self._wake_pings_of(host.name)
