"""Lists all that each shipped role can read on a real API server, in which secrets are planted."""

import json
from contextlib import suppress

import pytest

from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.reduced_peers import format_reduced_peers
from crier.kube.model.states import CONTROLLER_STATE, REDUCED_PEERS
from crier_cli.common.exit_status import Exit
from lab.kube import start_kube
from lab.kube.install import SYSTEM, install
from lab.rest import Rest, RestError
from tests.crier_cli.command import TIMEOUT, crier
from tests.crier_cli.conftest import Stage

CONFIGURATION = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
PEERS = f"/apis/metallb.io/v1beta2/namespaces/{SYSTEM}/bgppeers"
OF_VIEWER = {
    "services", "nodes", "events", "endpointslices", "networkpolicies", "validatingwebhookconfigurations",
    "mutatingwebhookconfigurations", "ipaddresspools", "l2advertisements", "bgpadvertisements", "bfdprofiles",
    "communities", "servicel2statuses", "servicebgpstatuses", "configurationstates", "leases", "pods",
}  # fmt: skip
PLANTED = ("in-bgp-peer", "in-own-secret", "in-other-secret", "in-config-map", "in-other-pod")
WAYS_IN = ("log", "proxy", "exec", "attach", "portforward")


def plant_secrets(rest):
    spec = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.9", "password": "in-bgp-peer"}
    metadata = {
        "name": "tor",
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(spec)},
    }
    peer = rest.create(
        PEERS, {"apiVersion": "metallb.io/v1beta2", "kind": "BGPPeer", "metadata": metadata, "spec": spec}
    )
    copy = format_reduced_peers([BgpPeerObject.decode(json.dumps(peer).encode())])
    head = {"apiVersion": "metallb.io/v1beta1", "kind": "ConfigurationState"}
    rest.create(
        f"{CONFIGURATION}/configurationstates",
        head | {"metadata": {"name": CONTROLLER_STATE, "annotations": {REDUCED_PEERS: copy}}},
    )
    pool = {"kind": "IPAddressPool", "metadata": {"name": "lan"}, "spec": {"addresses": ["192.0.2.8/31"]}}
    rest.create(f"{CONFIGURATION}/ipaddresspools", head | pool)
    for namespace, text in ((SYSTEM, "in-own-secret"), ("default", "in-other-secret")):
        # An annotation shows the text without base64.
        rest.create(
            f"/api/v1/namespaces/{namespace}/secrets", {"metadata": {"name": "x", "annotations": {"x": text}}}
        )
    rest.create(
        f"/api/v1/namespaces/{SYSTEM}/configmaps", {"metadata": {"name": "x"}, "data": {"x": "in-config-map"}}
    )
    container = {"name": "x", "image": "x", "env": [{"name": "X", "value": "in-other-pod"}]}
    rest.create(
        "/api/v1/namespaces/default/pods", {"metadata": {"name": "x"}, "spec": {"containers": [container]}}
    )


@pytest.fixture(scope="module")
def users(kube_programs, tmp_path_factory):
    """Return the kubeconfig of each shipped account, and of users with the bindings of the manual."""
    with start_kube(kube_programs) as kube:
        install(kube)
        plant_secrets(kube.rest)
        stage = Stage(kube.kubeconfig, kube.rest, True, tmp_path_factory.mktemp("roles"), kube)
        operator = stage.as_account("operator", cluster_role="crier-operator", role="crier-viewer")
        binding = ("rolebinding", "proxy", "--role=crier-operator", "--serviceaccount=default:operator")
        kube.kubectl("create", *binding, f"--namespace={SYSTEM}")
        yield {
            "admin": kube.kubeconfig,
            "viewer": stage.as_account("viewer", cluster_role="crier-viewer", role="crier-viewer"),
            "operator": operator,
            **{name: kube.kubeconfig_of(SYSTEM, name) for name in ("crier-viewer", "speaker", "controller")},
        }


def list_collections(rest):
    """Yield the plural and a path of each kind: for the whole cluster, and for both namespaces."""
    groups = (f"/apis/{each['preferredVersion']['groupVersion']}" for each in rest.get("/apis")["groups"])
    for prefix in ("/api/v1", *groups, "/apis/metallb.io/v1beta1"):
        for kind in (each for each in rest.get(prefix)["resources"] if "list" in each["verbs"]):
            scopes = ("", f"/namespaces/{SYSTEM}", "/namespaces/default") if kind["namespaced"] else ("",)
            yield from ((kind["name"], f"{prefix}{scope}/{kind['name']}") for scope in scopes)


def read_everything(users, name):
    """Return the kinds that a user can list, and the planted secrets in them."""
    rest, kinds, text = Rest.from_kubeconfig(users[name]), set(), ""
    for plural, path in list_collections(Rest.from_kubeconfig(users["admin"])):
        with suppress(RestError):
            text += json.dumps(rest.get(path))
            kinds.add(plural)
    return kinds, {each for each in PLANTED if each in text}


def list_ways_in(kubeconfig):
    """Return the subresources that lead a user into pods or nodes."""
    rest, path = Rest.from_kubeconfig(kubeconfig), "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"

    def allows(resource, subresource):
        asked = {
            "resource": resource,
            "subresource": subresource,
            "namespace": SYSTEM * (resource != "nodes"),
        }
        reviews = ({"spec": {"resourceAttributes": asked | {"verb": verb}}} for verb in ("get", "create"))
        return any(rest.create(path, each)["status"]["allowed"] for each in reviews)

    candidates = [*(("pods", each) for each in WAYS_IN), ("nodes", "proxy"), ("services", "proxy")]
    return {"/".join(each) for each in candidates if allows(*each)}


def test_the_search_finds_all_secrets_for_an_administrator(users):
    assert read_everything(users, "admin")[1] == set(PLANTED)


def test_a_viewer_gets_no_secret_and_no_way_into_the_nodes(users):
    everybody, _ = read_everything(users, "crier-viewer")
    kinds, secrets = read_everything(users, "viewer")
    assert (kinds - everybody, secrets, list_ways_in(users["viewer"])) == (OF_VIEWER, set(), set())


@pytest.mark.parametrize(
    ("name", "secrets", "ways_in"),
    [
        ("crier-viewer", set(), set()),  # a viewer can get this account's token
        ("operator", {"in-bgp-peer"}, {"pods/log", "pods/proxy"}),
        ("speaker", {"in-bgp-peer"}, set()),
        ("controller", {"in-bgp-peer", "in-own-secret"}, set()),
    ],
)
def test_each_other_role_reads_only_what_the_manual_says(users, name, secrets, ways_in):
    assert (read_everything(users, name)[1], list_ways_in(users[name])) == (secrets, ways_in)


def test_a_viewer_gets_the_peers_from_the_controllers_copy(users):
    done = crier(users["viewer"], "pools", "lan", "--timeout", TIMEOUT)
    assert done.returncode == Exit.OK, done.stderr
    assert "BGP" in next(line for line in done.stdout.splitlines() if line.lstrip().startswith("192.0.2.9"))
