"""Mistakes in pools, advertisements, Services and Nodes, which the command `crier` must diagnose.

`tests/e2e/long/faults.py` injects each `Fault` into a lab cluster, matches the output of `crier` against the
regular expressions `cause` and `remedy`, and repairs the fault.  The repair usually runs the command that
`crier` has suggested; the argument is a sed expression for what the user would change in `kubectl edit`.
Objects are named `kind/name`.
"""

from __future__ import annotations

from typing import Final

from crier.kube.model.node import EXCLUDE_LABEL
from lab.faults.fault import Fault
from lab.faults.stage import Stage
from lab.faults.steps import (
    NEW_SERVICE,
    annotate,
    create,
    create_service,
    delete,
    delete_service,
    filter_packets,
    keep_only,
    label,
    let_controller_read,
    on,
    patch,
    restore,
    run_suggested_command,
    send_to_port,
    serve_on,
)
from lab.node.kubelet import node_status
from lab.rest import Object

LAN: Final = "l2advertisement/lan"
POOL: Final = "pool/lan"
RANGE4: Final = "172.30.0.200-172.30.0.250"
RANGE6: Final = "fd00:c71e:7::200-fd00:c71e:7::250"
IPS: Final = "metallb.io/loadBalancerIPs"
POOL_NAME: Final = "metallb.io/address-pool"
SHARED: Final = "metallb.io/allow-shared-ip"


def add_old_node(stage: Stage) -> None:
    """Create the Node that remains when the kubelet of a machine starts with another name."""
    host = stage.lan.nodes["node-3"]
    stage.create("node", {"metadata": {"name": "db-3"}, "spec": {}})
    status: Object = node_status(host, ready=False)
    stage.api.merge(stage.path("node/db-3") + "/status", {"status": status})


FAULTS: Final = (
    Fault(
        name="wrong-interface",
        description="the L2Advertisement names an interface that no node has",
        cause=r"no interface eth9",
        remedy=r"correct or remove its spec.interfaces: kubectl",
        inject=(patch(LAN, interfaces=["eth9"]),),
        repair=(run_suggested_command("s/- eth9/- eth0/"),),
        cleanup=(restore(LAN),),
    ),
    Fault(
        name="no-advertisement",
        description="no L2Advertisement",
        cause=r"no L2Advertisement selects",
        remedy=r"create an L2Advertisement: echo",
        inject=(delete(LAN),),
        repair=(run_suggested_command(),),
        cleanup=(keep_only(LAN),),
    ),
    Fault(
        name="other-pool",
        description="the L2Advertisement names another pool",
        cause=r"no L2Advertisement selects",
        remedy=r"create an L2Advertisement: echo",
        inject=(patch(LAN, ipAddressPools=["lab"]),),
        repair=(run_suggested_command(),),
        cleanup=(keep_only(LAN),),
    ),
    Fault(
        name="no-node-selected",
        description="the L2Advertisement selects no node",
        cause=r"no matching L2Advertisement selects the node",
        remedy=r"correct spec.nodeSelectors: kubectl",
        inject=(patch(LAN, nodeSelectors=[{"matchLabels": {"rack": "9"}}]),),
        repair=(run_suggested_command("/nodeSelectors:/,/rack:/d"),),
        cleanup=(restore(LAN),),
    ),
    Fault(
        name="wrong-namespace",
        description="the L2Advertisement is in another namespace",
        cause=r"no L2Advertisement selects.*ignores L2Advertisement default/lan",
        remedy=r"create an L2Advertisement: echo",
        inject=(delete(LAN), create("misplaced", "lan", {"ipAddressPools": ["lan"]})),
        repair=(run_suggested_command(),),
        cleanup=(keep_only(LAN), delete("misplaced/lan")),
    ),
    Fault(
        name="nodes-excluded",
        description="all nodes have the label that excludes them from load balancers",
        cause=r"exclude-from-external-load-balancers",
        remedy=r"remove the label: kubectl label node node-\d",
        inject=(label("node/*", {EXCLUDE_LABEL: ""}),),
        repair=(run_suggested_command(),),
        cleanup=(label("node/*", {EXCLUDE_LABEL: None}),),
    ),
    Fault(
        name="all-drained",
        description="all nodes are drained and were forgotten",
        cause=r"crier.dev/drain drains it",
        remedy=r"end the drain: crier undrain node-\d",
        inject=(annotate("node/*", {"crier.dev/drain": "*"}),),
        repair=(run_suggested_command(),),
        cleanup=(annotate("node/*", {"crier.dev/drain": None}),),
    ),
    Fault(
        name="pool-exhausted",
        description="the pool has no free address for a new Service",
        cause=r"no available IPs|no free address",
        remedy=r"add addresses to the pool: kubectl",
        inject=(
            patch(POOL, addresses=["172.30.0.200-172.30.0.201", "fd00:c71e:7::200/128"]),
            let_controller_read,
            create_service(),
        ),
        repair=(run_suggested_command("s/-172.30.0.201/-172.30.0.209/"),),
        cleanup=(delete_service(), restore(POOL)),
        service=NEW_SERVICE,
    ),
    Fault(
        name="no-auto-assign",
        description="the only pool has autoAssign: false",
        cause=r"autoAssign is false",
        remedy=r"set autoAssign: true on the pool.*: kubectl",
        inject=(patch(POOL, autoAssign=False), let_controller_read, create_service()),
        repair=(run_suggested_command("s/autoAssign: false/autoAssign: true/"),),
        cleanup=(delete_service(), restore(POOL)),
        service=NEW_SERVICE,
    ),
    Fault(
        name="other-tenant",
        description="the pool is for other namespaces",
        cause=r"lan: is not for namespace",
        remedy=r"correct spec.serviceAllocation.*: kubectl",
        inject=(
            patch(POOL, serviceAllocation={"namespaces": ["shops"]}),
            let_controller_read,
            create_service(),
        ),
        repair=(run_suggested_command("s/- shops/- default/"),),
        cleanup=(delete_service(), restore(POOL)),
        service=NEW_SERVICE,
    ),
    Fault(
        name="unknown-pool",
        description="a Service names a pool that does not exist",
        cause=r'unknown pool "lab"',
        remedy=r"name an existing pool.*: kubectl",
        inject=(create_service(annotations={POOL_NAME: "lab"}),),
        repair=(run_suggested_command("s/address-pool: lab/address-pool: lan/"),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
    ),
    Fault(
        name="address-in-no-pool",
        description="a Service asks for an address that is in no pool",
        cause=r"172\.30\.0\.77.* is not allowed",
        remedy=r"request an address of an IPAddressPool.*: kubectl",
        inject=(create_service(annotations={IPS: "172.30.0.77"}),),
        repair=(run_suggested_command("s/172.30.0.77/172.30.0.223/"),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
    ),
    Fault(
        name="address-taken",
        description="a Service asks for the address of another one",
        cause=r"is in use by default/web",
        remedy=r"request another address.*: kubectl",
        inject=(
            annotate("service/web", {IPS: "172.30.0.201"}),
            create_service(annotations={IPS: "172.30.0.201"}),
        ),
        repair=(run_suggested_command("s/172.30.0.201/172.30.0.223/"),),
        cleanup=(delete_service(), annotate("service/web", {IPS: None})),
        service=NEW_SERVICE,
    ),
    Fault(
        name="other-policy",
        description="two Services with one sharing key have different traffic policies",
        cause=r"not their policies: both need externalTrafficPolicy",
        remedy=r"let both Services share.*: kubectl",
        inject=(
            annotate("service/web", {SHARED: "key"}),
            create_service(port=81, policy="Local", annotations={SHARED: "key", IPS: "172.30.0.201"}),
        ),
        repair=(run_suggested_command("s/externalTrafficPolicy: Local/externalTrafficPolicy: Cluster/"),),
        cleanup=(delete_service(), annotate("service/web", {SHARED: None})),
        service=NEW_SERVICE,
    ),
    Fault(
        name="same-port",
        description="two Services with one sharing key have the same port",
        cause=r"port TCP/80 is already in use",
        remedy=r"request another address.*: kubectl",
        inject=(
            annotate("service/web", {SHARED: "key"}),
            create_service(annotations={SHARED: "key", IPS: "172.30.0.201"}),
        ),
        repair=(run_suggested_command("s/172.30.0.201/172.30.0.223/"),),
        cleanup=(delete_service(), annotate("service/web", {SHARED: None})),
        service=NEW_SERVICE,
    ),
    Fault(
        name="two-requests",
        description="a Service asks for two addresses, in an annotation and in its spec",
        cause=r"both .*loadBalancerIPs and .*LoadBalancerIP",
        remedy=r"correct the request.*: kubectl",
        inject=(create_service(annotations={IPS: "172.30.0.220"}, loadBalancerIP="172.30.0.221"),),
        repair=(run_suggested_command("/loadBalancerIP:/d"),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
    ),
    Fault(
        name="other-class",
        description="a Service has the loadBalancerClass of another load balancer",
        cause=r"loadBalancerClass is cloud",
        remedy=r"give it no loadBalancerClass.*: kubectl",
        inject=(create_service(loadBalancerClass="cloud"),),
        repair=(run_suggested_command(),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
        is_outside_crier=True,
    ),
    Fault(
        name="misspelt-annotation",
        description="a Service's annotation is misspelt",
        cause=r'loadbalancer-ips" is unknown',
        remedy=r"correct or remove the annotation: kubectl",
        inject=(create_service(annotations={"metallb.io/loadbalancer-ips": "172.30.0.222"}),),
        repair=(run_suggested_command("s/loadbalancer-ips/loadBalancerIPs/"),),
        cleanup=(delete_service(),),
        service=NEW_SERVICE,
        causes_outage=False,
    ),
    Fault(
        name="bad-range",
        description="a pool's range ends before it begins",
        cause=r"lan: .*172\.30\.0\.250-172\.30\.0\.200",
        remedy=r"correct it.*: kubectl",
        inject=(patch(POOL, addresses=["172.30.0.250-172.30.0.200", RANGE6]),),
        repair=(run_suggested_command("s/172.30.0.250-172.30.0.200/172.30.0.200-172.30.0.250/"),),
        cleanup=(restore(POOL),),
        causes_outage=False,
    ),
    Fault(
        name="overlapping-pools",
        description="two pools have the same addresses",
        cause=r"pool \"office\" overlaps",
        remedy=r"correct it.*: kubectl",
        inject=(create("pool", "office", {"addresses": ["172.30.0.240/28"]}),),
        repair=(run_suggested_command("s/172.30.0.240/172.30.9.240/"),),
        cleanup=(delete("pool/office"),),
        causes_outage=False,
    ),
    Fault(
        name="one-family",
        description="a dual-stack Service, and a pool without IPv6",
        cause=r"lan: is not dual-stack",
        remedy=r"add IPv4 and IPv6 addresses to the pool.*: kubectl",
        inject=(
            patch(POOL, addresses=[RANGE4]),
            let_controller_read,
            create_service(families=("IPv4", "IPv6")),
        ),
        repair=(run_suggested_command(rf"s/^( *- ){RANGE4}/&\n\1{RANGE6}/"),),
        cleanup=(delete_service(), restore(POOL)),
        service=NEW_SERVICE,
    ),
    Fault(
        name="broadcast-address",
        description="a Service has the broadcast address of the LAN",
        cause=r"172\.30\.0\.255 is the broadcast address",
        remedy=r"request another address: kubectl",
        inject=(
            patch(POOL, addresses=["172.30.0.200-172.30.0.255", RANGE6]),
            let_controller_read,
            create_service(annotations={IPS: "172.30.0.255"}),
        ),
        repair=(run_suggested_command("s/172.30.0.255/172.30.0.223/"),),
        cleanup=(delete_service(), restore(POOL)),
        service=NEW_SERVICE,
    ),
    Fault(
        name="other-subnet",
        description="the pool is in no subnet of the nodes",
        cause=r"have no route back to clients in the subnet of 192\.0\.2\.1.*the pool is in no subnet",
        remedy=r"ip route show",
        inject=(
            create("pool", "office", {"addresses": ["192.0.2.16/28"], "autoAssign": False}),
            patch(LAN, ipAddressPools=["lan", "office"]),
            create_service(annotations={POOL_NAME: "office"}),
        ),
        repair=(delete_service(), create_service()),
        cleanup=(delete_service(), restore(LAN), delete("pool/office")),
        service=NEW_SERVICE,
    ),
    Fault(
        name="local-elsewhere",
        description="externalTrafficPolicy: Local, and the pod runs on a node that may not announce",
        cause=r"node-2, node-3: no matching L2Advertisement selects the node",
        remedy=r"correct spec.nodeSelectors: kubectl",
        inject=(
            serve_on("voice", "node-2"),
            patch(LAN, nodeSelectors=[{"matchLabels": {"kubernetes.io/hostname": "node-1"}}]),
        ),
        repair=(run_suggested_command("/nodeSelectors:/,/node-1/d"),),
        cleanup=(restore(LAN), restore("endpoints/voice-ipv4")),
        service="voice",
    ),
    Fault(
        name="no-pod",
        description="the Service's selector matches no pod",
        cause=r"selector app=web matches no running pod",
        remedy=r"start its pods, or correct its spec.selector",
        inject=(serve_on("web"),),
        repair=(restore("endpoints/web-ipv4"),),
    ),
    Fault(
        name="wrong-target-port",
        description="the Service's targetPort is not that of its pods",
        cause=r"the address reaches node-\d, but pods .* do not answer it \(Connection refused",
        remedy=r"compare its targetPort with the port of its pods.*: kubectl",
        inject=(send_to_port("web", 8081),),
        repair=(restore("endpoints/web-ipv4"),),
    ),
    Fault(
        name="wrong-udp-port",
        description="the same for a UDP Service",
        cause=r"the address reaches node-\d, but pods .* do not answer it \(Connection refused",
        remedy=r"compare its targetPort with the port of its pods.*: kubectl",
        why_flags=("--reach-application",),
        inject=(send_to_port("voice", 8081),),
        repair=(restore("endpoints/voice-ipv4"),),
        service="voice",
    ),
    Fault(
        name="network-policy",
        description="a NetworkPolicy admits only pods",
        cause=r"NetworkPolicy default/only-pods admits no client",
        remedy=r"add an ingress rule.*\(ipBlock\): kubectl",
        inject=(
            create(
                "networkpolicy",
                "only-pods",
                {
                    "podSelector": {"matchLabels": {"app": "web"}},
                    "ingress": [{"from": [{"podSelector": {}}]}],
                },
            ),
            on("every", filter_packets("inet", "input", "tcp dport 8080")),
        ),
        repair=(
            run_suggested_command(r"s/^( *)- podSelector: .*/&\n\1- ipBlock: {cidr: 0.0.0.0\/0}/"),
            on("every", "nft delete table inet operator"),
        ),
        simulated="a packet filter on the nodes does what a CNI plugin would do",
        cleanup=(delete("networkpolicy/only-pods"),),
    ),
    Fault(
        name="renamed-node",
        description="a machine was renamed, and its old Node remains",
        cause=r"db-3 has the address 172\.30\.0\.13 of node-3",
        remedy=r"delete it: kubectl delete node db-3",
        inject=(add_old_node,),
        repair=(run_suggested_command(),),
        cleanup=(delete("node/db-3"),),
        causes_outage=False,
    ),
)  # fmt: skip
