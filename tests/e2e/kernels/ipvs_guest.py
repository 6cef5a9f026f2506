"""Runs in a virtual machine: a cluster with kube-proxy in IPVS mode, whose pods AppArmor confines.

The argument is a file with the pickled `ClusterSettings`.  `test_ipvs_apparmor.py` checks the report.
"""

from __future__ import annotations

import json
import pickle
import sys
import time
from pathlib import Path

import trio

from lab.cluster import Cluster
from lab.hiccups.clients import Clients, find_pod
from lab.hiccups.cluster import LOCAL
from lab.host import netns, run_directory
from lab.host.process import descendants
from tests.e2e.kernels.machine import REPORT
from tests.tools.waiting import PATIENCE, wait_until

FIRST, SECOND = "node-1", "node-2"
POLL_INTERVAL = 0.5
"""Seconds.  Each instruction takes its time from the speakers, because there is only one CPU."""


class IpvsCluster(Cluster):
    def _datapath_command(self, name):
        return [*super()._datapath_command(name), "--proxy-mode=ipvs", "--ipvs-strict-arp"]


def say(step):
    print(f"{time.monotonic():.0f} s: {step}", flush=True)


def poll(condition):
    def pause_and_check():
        time.sleep(POLL_INTERVAL)
        return condition()

    return wait_until(pause_and_check)


def has_persistence(cluster):
    statuses = [trio.run(cluster.status, node) for node in cluster.lan.nodes]
    return all(
        status
        and not status["keeping"]["problem"]
        and not status["keeping"]["silent"]
        and [member["keeps"] and member["reachable"] for member in status["members"]] == [True, True]
        for status in statuses
    )


def wait_for_owner(cluster, vips, node):
    """Wait until the client sends to this node, and new connections reach its pod."""
    client, mac = cluster.lan.client, cluster.lan.nodes[node].mac
    for vip in vips.values():
        show = ("ip", "-n", client.netns, "neigh", "show", vip)
        poll(lambda vip=vip, show=show: find_pod(client, vip) and mac in netns.run(*show))
    poll(lambda: find_pod(client, vips[LOCAL.name]) == node)


def move(cluster, vips, node):
    say(f"moving the VIPs to {node}")
    for service in vips:
        cluster.kubelet.place(service, node)
    wait_for_owner(cluster, vips, node)


def list_harmed(clients):
    """Use each open flow once more.  Return those that have ended, hang, or have reached another pod."""
    since = time.monotonic()
    while clients.are_waiting(since) and time.monotonic() < since + PATIENCE / 4:
        for flow in (*clients.connections, *clients.sessions):
            flow.step()
        time.sleep(POLL_INTERVAL)
    return list(map(repr, (*clients.list_ended(since), *clients.list_broken(since))))


def read_profiles(process):
    """Return the AppArmor profiles of the processes in a container."""
    return sorted({Path(f"/proc/{pid}/attr/current").read_text().strip() for pid in descendants(process.pid)})


def count_ipvs_flows(host):
    table = netns.run("ip", "netns", "exec", host.netns, "cat", "/proc/net/ip_vs_conn")
    return table.count("ESTABLISHED")


def list_pins(cluster, node):
    holder = cluster.processes.all[f"bpffs-{node}"]
    bpffs = Path(f"/proc/{holder.pid}/root{cluster.host_files(node).bpffs}")
    return [file.name for file in bpffs.glob("*/**/*") if file.is_file()]


def play(cluster):
    trio.run(cluster.start, say)
    cluster.lan.limit_frames()
    vips = {service: vip for service, (vip,) in trio.run(cluster.addresses).items()}
    poll(lambda: has_persistence(cluster))
    move(cluster, vips, FIRST)
    clients = netns.inside(cluster.lan.client.netns, lambda: Clients(cluster.lan.client, vips.values()))
    harmed = {"at rest": list_harmed(clients)}
    pods = ("controller", f"speaker-{FIRST}", f"speaker-{SECOND}")
    report = {
        "profiles": [read_profiles(cluster.processes.all[pod]) for pod in pods],
        "ipvs_flows": count_ipvs_flows(cluster.lan.nodes[FIRST]),
        "pins": list_pins(cluster, FIRST),
    }

    move(cluster, vips, SECOND)
    harmed["after a move"] = list_harmed(clients)

    say("restarting the owner's speaker")
    trio.run(cluster.stop_speaker, SECOND)
    harmed["without a speaker"] = list_harmed(clients)
    cluster.start_speaker(SECOND)
    poll(lambda: has_persistence(cluster))
    wait_for_owner(cluster, vips, SECOND)
    harmed["after a restart"] = list_harmed(clients)

    say("the owner loses power")
    cluster.power_off(SECOND)
    wait_for_owner(cluster, vips, FIRST)
    denials = [line for line in netns.run("dmesg").splitlines() if 'apparmor="DENIED"' in line]
    return report | {"harmed": harmed, "denials": denials}


def main():
    cluster = IpvsCluster(run_directory.create(), pickle.loads(Path(sys.argv[1]).read_bytes()))
    with cluster.run:
        try:
            print(REPORT + json.dumps(play(cluster)), flush=True)
        except Exception as problem:
            for name, process in cluster.processes.all.items():
                problem.add_note(f"{name}: {process.tail()[-800:]}")
            raise


if __name__ == "__main__":
    main()
