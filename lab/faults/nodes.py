"""Faults of nodes and of the programs on them, which the command `crier` must diagnose.

`tests/e2e/long/faults.py` injects each `Fault` into a lab cluster, matches the output of `crier` against the
regular expressions `cause` and `remedy`, and repairs the fault.  The functions here are steps for that, and
get the running lab as `stage`.

The controller assigns the VIPs.  The process `datapath-NODE` imitates a node's kube-proxy.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterable
from functools import partial
from typing import Final

from lab import illnesses
from lab.faults.fault import Fault, Step
from lab.faults.stage import Stage
from lab.faults.steps import (
    NEW_SERVICE,
    create_service,
    delete_service,
    drop_frames,
    forward_all_frames,
    on,
    patch,
    restore,
    run_suggested_command,
    serve_on,
)
from lab.host import netns
from lab.illnesses import Illness
from lab.node.datapath import put_metrics_page
from lab.node.kubelet import CONTROLLER_POD, backend_pod, node_status, speaker_pod

OTHER_PORT: Final = [{"name": "http", "port": 81, "targetPort": 8080}]
SECONDS_AHEAD: Final = 300
CLOCK: Final = f"import time\nread = time.time\ntime.time = lambda: read() + {SECONDS_AHEAD}\n"
"""Content of `sitecustomize.py`, which Python runs first.  Linux has no clock for each namespace."""
OVERWRITE: Final = """
import sys, time
from lab.rest import Rest
api, path = Rest(sys.argv[1]), sys.argv[2]
while True:
    api.merge(path + "/status", {"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.9"}]}}})
    time.sleep(0.2)
"""
"""A program that keeps writing a foreign address into a Service's status, as a second load balancer does."""


async def stop_proxy(stage: Stage) -> None:
    """Freeze kube-proxy on the node that has the VIP.

    Then change the Service's port, which it cannot learn.
    """
    stage.victim = await stage.owner(NEW_SERVICE)
    stage.process(f"datapath-{stage.victim}").send(signal.SIGSTOP)
    patch(f"service/{NEW_SERVICE}", ports=OTHER_PORT)(stage)


async def kill_proxy(stage: Stage) -> None:
    """Kill kube-proxy on the node that has the VIP.  Then change the Service's port."""
    stage.victim = await stage.owner(NEW_SERVICE)
    process = stage.process(f"datapath-{stage.victim}")
    process.expected = True
    process.kill_tree()
    patch(f"service/{NEW_SERVICE}", ports=OTHER_PORT)(stage)


async def stop_forwarding(stage: Stage) -> None:
    stage.victim = await stage.owner("web")
    await illnesses.cause(stage.cluster, stage.victim, Illness.NO_FORWARDING)


def start_proxy(stage: Stage) -> None:
    stage.cluster.start_datapath(stage.victim)


async def wait_for_address(stage: Stage) -> None:
    await stage.wait(lambda: stage.serves(NEW_SERVICE))


async def replace_speaker(stage: Stage) -> None:
    await stage.replace_speaker("node-2")


async def start_with_other_key(stage: Stage) -> None:
    await stage.replace_speaker("node-2", secret=b"the key of another cluster, or an old one")


async def start_with_other_port(stage: Stage) -> None:
    await stage.replace_speaker("node-2", environment={"METALLB_ML_BIND_PORT": "7947"})


async def start_with_other_clock(stage: Stage) -> None:
    directory = stage.cluster.run.directory / "clock"
    directory.mkdir(exist_ok=True)
    (directory / "sitecustomize.py").write_text(CLOCK, encoding="ascii")
    path = os.pathsep.join(filter(None, (str(directory), os.environ.get("PYTHONPATH"))))
    await stage.replace_speaker("node-2", environment={"PYTHONPATH": path})


def crash_speaker(stage: Stage) -> None:
    stage.cluster.kill_speaker("node-2")
    stage.set_ready("node-2", ready=False, restarts=12)


async def evict_speaker_by_taint(stage: Stage) -> None:
    """Give a node a taint that the speaker does not tolerate, and delete the speaker's pod."""
    taint = {"key": "dedicated", "value": "database", "effect": "NoExecute"}
    stage.api.merge(stage.path("node/node-2"), {"spec": {"taints": [taint]}})
    stage.api.delete(stage.path(f"speaker/{speaker_pod('node-2')}"))
    await stage.cluster.stop_speaker("node-2")


async def remove_taint(stage: Stage) -> None:
    stage.api.merge(stage.path("node/node-2"), {"spec": {"taints": None}})
    await stage.replace_speaker("node-2")


def set_pods_ready(nodes: Iterable[str], *, ready: bool) -> Step:
    conditions = {"conditions": [{"type": "Ready", "status": str(ready)}]}

    def step(stage: Stage) -> None:
        for node in nodes:
            stage.api.merge(stage.path(f"pod/{backend_pod(node)}") + "/status", {"status": conditions})

    return step


def set_disk_pressure(stage: Stage, *, full: bool) -> None:
    """Report a full disk as the kubelet does, which then evicts the pods of the node."""
    status = node_status(stage.lan.nodes["node-2"], ready=True)
    status["conditions"].append({"type": "DiskPressure", "status": str(full)})
    stage.api.merge(stage.path("node/node-2") + "/status", {"status": status})
    pod = {
        "phase": "Failed" if full else "Running",
        "reason": "Evicted" if full else None,
        "conditions": [{"type": "Ready", "status": str(not full)}],
    }
    stage.api.merge(stage.path(f"pod/{backend_pod('node-2')}") + "/status", {"status": pod})


async def end_controller(stage: Stage) -> None:
    stage.cluster.kill_controller()
    stage.api.delete(stage.path(f"speaker/{CONTROLLER_POD}"))


async def replace_controller(stage: Stage) -> None:
    """Start the new pod that the Deployment creates."""
    stage.cluster.kill_controller()
    await stage.cluster.start_controller()


def imitate_ipvs(stage: Stage) -> None:
    """Put the VIPs on an interface of every node, as kube-proxy does in IPVS mode.

    Also serve `/proxyMode`, where kube-proxy reports its mode.
    """
    vips = [*stage.addresses("web"), *stage.addresses("voice")]
    for name, host in stage.lan.nodes.items():
        for vip in vips:
            stage.run(name, f"ip address add {vip}/32 dev lo")
        netns.inside(host.netns, partial(put_metrics_page, "/proxyMode", "ipvs"))


def stop_imitating_ipvs(stage: Stage) -> None:
    for name, host in stage.lan.nodes.items():
        for vip in (*stage.addresses("web"), *stage.addresses("voice")):
            stage.run(name, f"ip address delete {vip}/32 dev lo")
        netns.inside(host.netns, partial(put_metrics_page, "/proxyMode", ""))


def start_other_load_balancer(stage: Stage) -> None:
    path = stage.path("service/web")
    command = [sys.executable, "-c", OVERWRITE, stage.cluster.server, path]
    namespace = stage.lan.control_plane.netns
    stage.cluster.processes.start("servicelb", command, namespace=namespace)


def stop_other_load_balancer(stage: Stage) -> None:
    process = stage.process("servicelb")
    process.expected = True
    process.kill_tree()


FAULTS: Final = (
    Fault(
        name="proxy-hangs",
        description="kube-proxy hangs on the node that has the address",
        cause=r"kube-proxy.*(answer|serve|work|respond)",
        remedy=r"10256/healthz",
        inject=(create_service(), wait_for_address, stop_proxy),
        repair=(lambda stage: stage.process(f"datapath-{stage.victim}").send(signal.SIGCONT),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
        moves_vip=True,
        simulated="the lab's program for kube-proxy, with its health port",
    ),
    Fault(
        name="no-proxy",
        description="kube-proxy does not run on the node that has the address",
        cause=r"kube-proxy.*(answer|serve|work|run|respond)",
        remedy=r"10256/healthz",
        inject=(create_service(), wait_for_address, kill_proxy),
        repair=(start_proxy,),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
        moves_vip=True,
        simulated="the lab's program for kube-proxy, with its health port",
    ),
    Fault(
        name="no-forwarding",
        description="a firewall drops what the node with the address should forward (--serving-tests)",
        cause=r"node-\d: test connections to .* fail through it.*FORWARD",
        remedy=r"on node-\d: tcpdump",
        inject=(stop_forwarding,),
        repair=(lambda stage: illnesses.repair(stage.cluster, stage.victim, Illness.NO_FORWARDING),),
        moves_vip=True,
    ),
    Fault(
        name="strict-arp",
        description="kube-proxy in IPVS mode without strictARP: all nodes answer",
        cause=r"mode ipvs without strictARP",
        remedy=r"strictARP: true.*: kubectl",
        inject=(imitate_ipvs,),
        repair=(on("every", "sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2"),),
        cleanup=(
            stop_imitating_ipvs,
            on("every", "sysctl -qw net.ipv4.conf.all.arp_ignore=0 net.ipv4.conf.all.arp_announce=0"),
        ),
        causes_outage=False,
        simulated="the nodes have the VIPs on lo, not on kube-ipvs0, and a web server says the mode",
    ),
    Fault(
        name="other-key",
        description="the speaker on one node has another gossip key",
        cause=r"gossip key of node-2 is not that of",
        remedy=r"kubectl .*delete pod speaker-node-2",
        inject=(start_with_other_key,),
        repair=(run_suggested_command(), replace_speaker),
        causes_outage=False,
    ),
    Fault(
        name="other-port",
        description="the speaker on one node gets another gossip port, which is blocked",
        cause=r"do not reach its new TCP and UDP port 7947",
        remedy=r"METALLB_ML_BIND_PORT",
        inject=(drop_frames("udp dport 7947", "tcp dport 7947"), start_with_other_port),
        repair=(forward_all_frames(), replace_speaker),
        causes_outage=False,
    ),
    Fault(
        name="clock",
        description=f"the clock of a node is {SECONDS_AHEAD} s ahead",
        cause=r"clock of node-2 differs",
        remedy=r"chrony|timesyncd",
        inject=(start_with_other_clock,),
        repair=(replace_speaker,),
        causes_outage=False,
        simulated="only the speaker's process has the wrong time",
    ),
    Fault(
        name="speaker-crashes",
        description="a speaker crashes again and again",
        cause=r"speaker-node-2.* is not ready, after 12 restarts",
        remedy=r"check its previous log for why it exited: kubectl .*logs speaker-node-2 --previous",
        inject=(crash_speaker,),
        repair=(replace_speaker,),
        causes_outage=False,
    ),
    Fault(
        name="taint",
        description="a taint keeps the speaker away from the only node with a pod of the Service",
        cause=r"node-2.*(taint|no speaker)",
        remedy=r"taint|toleration",
        inject=(serve_on("voice", "node-2"), evict_speaker_by_taint),
        repair=(remove_taint,),
        cleanup=(restore("endpoints/voice-ipv4"),),
        service="voice",
    ),
    Fault(
        name="pods-unready",
        description="no pod of the Service is ready",
        cause=r"none of its 3 pods is ready",
        remedy=r"find out why they are not ready: kubectl .*describe pods -l",
        inject=(set_pods_ready(("node-1", "node-2", "node-3"), ready=False),),
        repair=(set_pods_ready(("node-1", "node-2", "node-3"), ready=True),),
    ),
    Fault(
        name="full-disk",
        description="the disk of the node with the Service's only pod is full",
        cause=r"its pod is not ready, because node-2 has no free disk space",
        remedy=r"unused images; on node-2: crictl",
        inject=(serve_on("web", "node-2"), lambda stage: set_disk_pressure(stage, full=True)),
        repair=(lambda stage: set_disk_pressure(stage, full=False),),
        cleanup=(restore("endpoints/web-ipv4"),),
        simulated="the Node's condition and the evicted pod, as the kubelet reports them",
    ),
    Fault(
        name="no-controller",
        description="there is no controller, and a new Service waits",
        cause=r"there is no controller pod",
        remedy=r"apply Crier.s manifests again",
        inject=(end_controller, create_service()),
        repair=(lambda stage: stage.cluster.start_controller(),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
    ),
    Fault(
        name="controller-hangs",
        description="the controller hangs, and a new Service waits",
        cause=r"the controller did not answer",
        remedy=r"read its log: kubectl .*logs controller",
        inject=(lambda stage: stage.process("controller").send(signal.SIGSTOP), create_service()),
        repair=(replace_controller,),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
    ),
    Fault(
        name="api-hangs",
        description="the API server hangs",
        cause=r"Kubernetes API at .* does not answer",
        remedy=r"Check kube-apiserver",
        inject=(lambda stage: stage.process("api").send(signal.SIGSTOP),),
        repair=(lambda stage: stage.process("api").send(signal.SIGCONT),),
        causes_outage=False,
    ),
    Fault(
        name="overwritten",
        description="another load balancer replaces the address in the Service's status",
        cause=r"another load balancer writes its status",
        remedy=r"stop the other load balancer",
        inject=(start_other_load_balancer,),
        repair=(stop_other_load_balancer,),
        causes_outage=False,
    ),
)  # fmt: skip
