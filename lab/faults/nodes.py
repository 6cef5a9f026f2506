"""Faults of nodes and of the programs that run there."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterable
from typing import Final

from lab.faults.fault import Fault, Step
from lab.faults.stage import Stage
from lab.faults.steps import (
    NEW,
    create_service,
    delete,
    delete_service,
    follow,
    on,
    patch,
    restore,
    serve_on,
)
from lab.node.kubelet import CONTROLLER_POD, backend_pod, node_status, speaker_pod
from lab.rest import Object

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


async def stop_proxy(stage: Stage) -> None:
    """Stop the kube-proxy of the Service's node.  Then give the Service a port that it does not learn."""
    stage.victim = await stage.owner(NEW)
    stage.process(f"datapath-{stage.victim}").send(signal.SIGSTOP)
    patch(f"service/{NEW}", ports=OTHER_PORT)(stage)


async def kill_proxy(stage: Stage) -> None:
    """Do the same, but end kube-proxy."""
    stage.victim = await stage.owner(NEW)
    process = stage.process(f"datapath-{stage.victim}")
    process.expected = True
    process.kill_tree()
    patch(f"service/{NEW}", ports=OTHER_PORT)(stage)


def start_proxy(stage: Stage) -> None:
    stage.cluster.start_datapath(stage.victim)


async def wait_for_address(stage: Stage) -> None:
    await stage.wait(lambda: stage.serves(NEW))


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


async def repel_speaker(stage: Stage) -> None:
    """Keep speakers away from a node with a taint, as an administrator who knows only the pods."""
    taint = {"key": "dedicated", "value": "database", "effect": "NoExecute"}
    stage.api.merge(stage.path("node/node-2"), {"spec": {"taints": [taint]}})
    stage.api.delete(stage.path(f"speaker/{speaker_pod('node-2')}"))
    await stage.cluster.stop_speaker("node-2")


async def admit_speaker(stage: Stage) -> None:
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


def add_old_node(stage: Stage) -> None:
    """Create the Node that remains when the kubelet of a machine starts with another name."""
    host = stage.lan.nodes["node-3"]
    stage.create("node", {"metadata": {"name": "db-3"}, "spec": {}})
    status: Object = node_status(host, ready=False)
    stage.api.merge(stage.path("node/db-3") + "/status", {"status": status})


async def end_controller(stage: Stage) -> None:
    controller = stage.process("controller")
    controller.expected = True
    controller.kill_tree()
    stage.api.delete(stage.path(f"speaker/{CONTROLLER_POD}"))


async def replace_controller(stage: Stage) -> None:
    """Start the new pod that the Deployment creates."""
    controller = stage.process("controller")
    controller.expected = True
    controller.kill_tree()
    await stage.cluster.start_controller()


def answer_for_all(stage: Stage) -> None:
    """Let every node's kernel have the VIPs, as kube-proxy does in IPVS mode.

    Also serve the path with which kube-proxy says its mode.
    """
    directory = stage.cluster.run.directory / "ipvs"
    directory.mkdir(exist_ok=True)
    (directory / "proxyMode").write_text("ipvs", encoding="ascii")
    command = [sys.executable, "-m", "http.server", "--bind=127.0.0.1", f"--directory={directory}", "10249"]
    vips = [*stage.addresses("web"), *stage.addresses("voice")]
    for name, host in stage.lan.nodes.items():
        for vip in vips:
            stage.run(name, f"ip address add {vip}/32 dev lo")
        stage.cluster.processes.start(f"ipvs-{name}", command, namespace=host.netns)


def stop_answering(stage: Stage) -> None:
    for name in stage.lan.nodes:
        for vip in (*stage.addresses("web"), *stage.addresses("voice")):
            stage.run(name, f"ip address delete {vip}/32 dev lo")
        process = stage.process(f"ipvs-{name}")
        process.expected = True
        process.kill_tree()


def start_rival(stage: Stage) -> None:
    path = stage.path("service/web")
    command = [sys.executable, "-c", OVERWRITE, stage.cluster.server, path]
    namespace = stage.lan.control_plane.netns
    stage.cluster.processes.start("servicelb", command, namespace=namespace)


def end_rival(stage: Stage) -> None:
    process = stage.process("servicelb")
    process.expected = True
    process.kill_tree()


FAULTS: Final = (
    Fault(
        name="proxy-hangs",
        broken="kube-proxy hangs on the node that has the address",
        cause=r"kube-proxy.*(answer|serve|work|respond)",
        remedy=r"10256/healthz",
        make=(create_service(), wait_for_address, stop_proxy),
        mend=(lambda stage: stage.process(f"datapath-{stage.victim}").send(signal.SIGCONT),),
        clean=(delete_service(),),
        service=NEW,
        simulated="the lab's program for kube-proxy, with its health port",
    ),
    Fault(
        name="no-proxy",
        broken="kube-proxy does not run on the node that has the address",
        cause=r"kube-proxy.*(answer|serve|work|run|respond)",
        remedy=r"10256/healthz",
        make=(create_service(), wait_for_address, kill_proxy),
        mend=(start_proxy,),
        clean=(delete_service(),),
        service=NEW,
        simulated="the lab's program for kube-proxy, with its health port",
    ),
    Fault(
        name="strict-arp",
        broken="kube-proxy in IPVS mode without strictARP: all nodes answer",
        cause=r"mode ipvs without strictARP",
        remedy=r"strictARP: true.*: kubectl",
        make=(answer_for_all,),
        mend=(on("every", "sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2"),),
        clean=(
            stop_answering,
            on("every", "sysctl -qw net.ipv4.conf.all.arp_ignore=0 net.ipv4.conf.all.arp_announce=0"),
        ),
        cuts_off=False,
        simulated="the nodes have the VIPs on lo, not on kube-ipvs0, and a web server says the mode",
    ),
    Fault(
        name="other-key",
        broken="the speaker on one node has another gossip key",
        cause=r"gossip key of node-2 is not that of",
        remedy=r"kubectl .*delete pod speaker-node-2",
        make=(start_with_other_key,),
        mend=(follow(), replace_speaker),
        cuts_off=False,
    ),
    Fault(
        name="other-port",
        broken="the speaker on one node uses another gossip port",
        cause=r"node-2 does not answer .* port 7946, only on other ports: Connection refused",
        remedy=r"METALLB_ML_BIND_PORT",
        make=(start_with_other_port,),
        mend=(replace_speaker,),
        cuts_off=False,
    ),
    Fault(
        name="clock",
        broken=f"the clock of a node is {SECONDS_AHEAD} s ahead",
        cause=r"clock of node-2 differs",
        remedy=r"chrony|timesyncd",
        make=(start_with_other_clock,),
        mend=(replace_speaker,),
        cuts_off=False,
        simulated="only the speaker's process has the wrong time",
    ),
    Fault(
        name="speaker-crashes",
        broken="a speaker crashes again and again",
        cause=r"speaker-node-2.* is not ready, after 12 restarts",
        remedy=r"check its previous log for why it exited: kubectl .*logs speaker-node-2 --previous",
        make=(crash_speaker,),
        mend=(replace_speaker,),
        cuts_off=False,
    ),
    Fault(
        name="taint",
        broken="a taint keeps the speaker away from the only node with a pod of the Service",
        cause=r"node-2.*(taint|no speaker)",
        remedy=r"taint|toleration",
        make=(serve_on("voice", "node-2"), repel_speaker),
        mend=(admit_speaker,),
        clean=(restore("endpoints/voice-ipv4"),),
        service="voice",
    ),
    Fault(
        name="pods-unready",
        broken="no pod of the Service is ready",
        cause=r"none of its 3 pods is ready",
        remedy=r"find out why they are not ready: kubectl .*describe pods -l",
        make=(set_pods_ready(("node-1", "node-2", "node-3"), ready=False),),
        mend=(set_pods_ready(("node-1", "node-2", "node-3"), ready=True),),
    ),
    Fault(
        name="full-disk",
        broken="the disk of the node with the Service's only pod is full",
        cause=r"its pod is not ready, because node-2 has no free disk space",
        remedy=r"unused images; on node-2: crictl",
        make=(serve_on("web", "node-2"), lambda stage: set_disk_pressure(stage, full=True)),
        mend=(lambda stage: set_disk_pressure(stage, full=False),),
        clean=(restore("endpoints/web-ipv4"),),
        simulated="the Node's condition and the evicted pod, as the kubelet reports them",
    ),
    Fault(
        name="renamed-node",
        broken="a machine was renamed, and its old Node remains",
        cause=r"db-3 has the address 172\.30\.0\.13 of node-3",
        remedy=r"delete it: kubectl delete node db-3",
        make=(add_old_node,),
        mend=(follow(),),
        clean=(delete("node/db-3"),),
        cuts_off=False,
    ),
    Fault(
        name="no-controller",
        broken="there is no controller, and a new Service waits",
        cause=r"there is no controller pod",
        remedy=r"apply Crier.s manifests again",
        make=(end_controller, create_service()),
        mend=(lambda stage: stage.cluster.start_controller(),),
        clean=(delete_service(),),
        service=NEW,
    ),
    Fault(
        name="controller-hangs",
        broken="the controller hangs, and a new Service waits",
        cause=r"the controller did not answer",
        remedy=r"read its log: kubectl .*logs controller",
        make=(lambda stage: stage.process("controller").send(signal.SIGSTOP), create_service()),
        mend=(replace_controller,),
        clean=(delete_service(),),
        service=NEW,
    ),
    Fault(
        name="api-hangs",
        broken="the API server hangs",
        cause=r"Kubernetes API at .* does not answer",
        remedy=r"Check kube-apiserver",
        make=(lambda stage: stage.process("api").send(signal.SIGSTOP),),
        mend=(lambda stage: stage.process("api").send(signal.SIGCONT),),
        cuts_off=False,
    ),
    Fault(
        name="overwritten",
        broken="another load balancer replaces the address in the Service's status",
        cause=r"another load balancer writes its status",
        remedy=r"stop the other load balancer",
        make=(start_rival,),
        mend=(end_rival,),
        cuts_off=False,
    ),
)  # fmt: skip
