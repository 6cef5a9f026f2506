"""Tests which ServiceL2Status and ServiceBGPStatus objects a speaker creates, updates and deletes.

The speaker is `POD` on `NODE`.  `details` are the interfaces or peers to list, and None if this node does not
announce the Service.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.states import ServiceBgpStatus, ServiceL2Status
from speaker.controlplane.status.service_statuses import (
    BACKOFF_RESET_AFTER,
    BGP_STATUS,
    FIRST_CREATE_PAUSE,
    L2_STATUS,
    Create,
    CreateBackoff,
    Delete,
    PodReference,
    Update,
    new_object,
    next_action,
    status_patch,
)

NODE = "iris1"
POD = PodReference("speaker-x", "uid-x")
WEB = "default/web"


def common(name: str, node: str, pod: str) -> dict[str, Any]:
    written = {"service_key": WEB, "node": node, "status_service_key": WEB, "owner_uids": (pod,)}
    return {"namespace": "metallb-system", "name": name, "uid": f"uid-{name}", "node_label": node, **written}


def l2(
    name: str = "l2-a", node: str = NODE, *, interfaces: tuple[str, ...] = (), pod: str = "uid-x"
) -> ServiceL2Status:
    return ServiceL2Status(**common(name, node, pod), interfaces=interfaces)


def bgp(name: str = "bgp-a", node: str = NODE, *, peers: tuple[str, ...] = ("x",)) -> ServiceBgpStatus:
    return ServiceBgpStatus(**common(name, node, "uid-x"), peers=peers)


def l2_action(details: tuple[str, ...] | None, *existing: ServiceL2Status) -> object:
    return next_action(L2_STATUS, details, existing, NODE, POD)


def bgp_action(details: tuple[str, ...] | None, *existing: ServiceBgpStatus) -> object:
    return next_action(BGP_STATUS, details, existing, NODE, POD)


def test_the_announcing_node_creates_one_object() -> None:
    assert l2_action(()) == Create()
    assert l2_action((), l2()) is None
    assert l2_action((), l2("l2-a"), l2("l2-b")) == Delete(l2("l2-b"))  # the first by name stays
    assert bgp_action(("x",)) == Create()
    assert bgp_action(("x",), bgp()) is None
    assert bgp_action(("x",), bgp("bgp-a"), bgp("bgp-b")) == Delete(bgp("bgp-b"))


def test_a_node_that_does_not_announce_deletes_only_its_own_object() -> None:
    other = l2("l2-b", "iris2")
    assert l2_action(None, l2(), other) == Delete(l2())
    assert l2_action(None, other) is None
    assert bgp_action(None, bgp()) == Delete(bgp())
    assert bgp_action(None, bgp("bgp-b", "iris2")) is None


def test_only_one_node_may_have_an_l2_status_and_each_node_a_bgp_status() -> None:
    assert l2_action((), l2("l2-b", "iris2")) == Delete(l2("l2-b", "iris2"))
    assert bgp_action(("x",), bgp("bgp-b", "iris2")) == Create()


def test_an_object_with_other_details_or_of_an_earlier_pod_is_updated() -> None:
    unwritten = replace(l2(), node="", status_service_key="")
    for status in (unwritten, l2(interfaces=("eth1",)), l2(interfaces=("eth0",), pod="old")):
        assert l2_action(("eth0",), status) == Update(status)
    # A speaker that has not found its own Pod (None) accepts any owner reference.
    assert next_action(L2_STATUS, ("eth0",), [l2(interfaces=("eth0",), pod="old")], NODE, None) is None
    assert bgp_action(("x", "y"), bgp()) == Update(bgp())


@pytest.mark.parametrize("wrong", [{"node": "iris2"}, {"status_service_key": "default/db"}])
def test_an_object_that_cannot_be_corrected_is_replaced(wrong: dict[str, Any]) -> None:
    """The API refuses to change the node and the Service in a status."""
    assert l2_action((), replace(l2(), **wrong)) == Delete(replace(l2(), **wrong))
    assert bgp_action(("x",), replace(bgp(), **wrong)) == Delete(replace(bgp(), **wrong))


def test_objects_without_a_node_label_are_ignored() -> None:
    assert l2_action(None, replace(l2(), node_label="")) is None


def test_the_two_writes_make_the_object_that_is_read() -> None:
    body = new_object(L2_STATUS, WEB, NODE, POD)
    assert body["metadata"] == {
        "generateName": "l2-",
        "labels": {
            "metallb.io/node": "iris1",
            "metallb.io/service-name": "web",
            "metallb.io/service-namespace": "default",
        },
        "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "speaker-x", "uid": "uid-x"}],
    }
    assert body["spec"] == {}
    named = {"name": "l2-a", "namespace": "metallb-system", "uid": "uid-l2-a"}
    body["metadata"] |= named
    body |= status_patch(L2_STATUS, WEB, NODE, ("eth0",))
    assert ServiceL2Status.decode(msgspec.json.encode(body)) == l2(interfaces=("eth0",))
    assert status_patch(L2_STATUS, WEB, NODE, ())["status"]["interfaces"] is None  # removes the list

    body = new_object(BGP_STATUS, WEB, NODE, POD)
    assert body["metadata"]["generateName"] == "bgp-"
    body["metadata"] |= named | {"name": "bgp-a", "uid": "uid-bgp-a"}
    body |= status_patch(BGP_STATUS, WEB, NODE, ("x",))
    assert ServiceBgpStatus.decode(msgspec.json.encode(body)) == bgp()


@given(
    st.sampled_from([None, (), ("eth0",)]),
    st.lists(
        st.builds(
            l2,
            st.text("xyz", min_size=1, max_size=3),
            st.sampled_from([NODE, "iris2"]),
            interfaces=st.sampled_from([(), ("eth0",)]),
            pod=st.sampled_from(["uid-x", "old"]),
        ),
        unique_by=lambda status: status.name,
    ),
    st.randoms(use_true_random=False),
)
def test_the_actions_end_with_the_objects_that_are_wanted(details, existing, rng):
    objects = {status.name: status for status in existing}
    for _ in range(len(existing) + 3):  # a write for each object, then Create, Update and None
        shuffled = list(objects.values())
        rng.shuffle(shuffled)
        match next_action(L2_STATUS, details, shuffled, NODE, POD):
            case Create():
                objects["new"] = replace(l2("new"), node="", status_service_key="")
            case Update(status):
                objects[status.name] = l2(status.name, interfaces=details or ())
            case Delete(status):
                del objects[status.name]
            case None:
                break
    else:
        pytest.fail("the actions do not end")
    own = [status.interfaces for status in objects.values() if status.node_label == NODE]
    assert own == ([] if details is None else [details])
    assert details is None or len(objects) == 1


def test_two_nodes_that_delete_each_others_objects_slow_down() -> None:
    pauses = CreateBackoff(L2_STATUS.max_create_pause)
    now, created = 0.0, 0
    while now < 3600:
        pauses.record_created(WEB, now)
        created += 1
        now = pauses.ready_at(WEB)
    assert created < 3600 / L2_STATUS.max_create_pause + 10  # 10 allows for the first, shorter pauses
    assert pauses.ready_at("default/other") < 0
    later = now + BACKOFF_RESET_AFTER + 1
    pauses.record_created(WEB, later)
    assert pauses.ready_at(WEB) == later + FIRST_CREATE_PAUSE


def test_a_vip_that_returns_often_gets_its_object_as_soon_as_the_first_time() -> None:
    pauses = CreateBackoff(L2_STATUS.max_create_pause)
    for now in range(0, 100, 10):
        pauses.record_created(WEB, now)
        assert pauses.ready_at(WEB) == now + FIRST_CREATE_PAUSE
        pauses.forget_withdrawn([WEB], [], now + 5)


def test_the_backoff_forgets_services_that_are_no_longer_announced() -> None:
    pauses = CreateBackoff(1.0)
    pauses.record_created(WEB, 0.0)
    pauses.forget_withdrawn([WEB], [], FIRST_CREATE_PAUSE / 2)
    assert pauses.ready_at(WEB) == FIRST_CREATE_PAUSE
    pauses.forget_withdrawn([WEB], [WEB], BACKOFF_RESET_AFTER + 1)
    assert pauses.ready_at(WEB) == FIRST_CREATE_PAUSE
    pauses.forget_withdrawn([WEB], [], BACKOFF_RESET_AFTER + 1)
    assert pauses.ready_at(WEB) < 0


def test_a_service_withdrawn_in_its_first_pause_is_forgotten_with_the_next_change() -> None:
    pauses = CreateBackoff(1.0)
    pauses.record_created(WEB, 0.0)
    pauses.forget_withdrawn([WEB], [], FIRST_CREATE_PAUSE / 2)
    pauses.forget_withdrawn(["default/other"], [], FIRST_CREATE_PAUSE)
    assert pauses.ready_at(WEB) < 0
