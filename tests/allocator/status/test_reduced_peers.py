"""The controller keeps a copy of the BGPPeers without passwords, for users with the role `crier-viewer`."""

from crier.kube.model.reduced_peers import parse_reduced_peers
from crier.kube.model.states import CONTROLLER_STATE, REDUCED_PEERS
from crier.kube.resources import BGP_PEERS
from tests.allocator.clusters import SYSTEM, open_controller
from tests.tools.waiting import until


async def test_the_copy_follows_the_peers_and_has_no_password(open_any_cluster):
    def read_copy():
        state = cluster.states.objects.get(f"{SYSTEM}/{CONTROLLER_STATE}", {})
        return state.get("metadata", {}).get("annotations", {}).get(REDUCED_PEERS, "")

    async with open_any_cluster() as cluster, open_controller(cluster):
        await until(lambda: read_copy() == "[]")
        spec = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.9", "password": "hunter2"}
        metadata = {"name": "tor", "annotations": {"note": "hunter2"}}
        head = {"apiVersion": BGP_PEERS.api_version, "kind": BGP_PEERS.kind}
        await cluster.api.create(BGP_PEERS, head | {"metadata": metadata, "spec": spec}, namespace=SYSTEM)
        await until(lambda: "tor" in read_copy())
        (peer,) = parse_reduced_peers(read_copy())
        assert (peer.spec.peer_address, peer.spec.my_asn, bool(peer.spec.password)) == (
            "192.0.2.9",
            64512,
            True,
        )
        assert "hunter2" not in read_copy()
        await cluster.api.delete(BGP_PEERS, "tor", namespace=SYSTEM)
        await until(lambda: read_copy() == "[]")
