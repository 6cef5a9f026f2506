"""A node `a` shares its connections with backups.  `key` is a connection as the BPF program has it."""

import random
from ipaddress import ip_address

import msgspec
import pytest

from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.layout import FlowKey
from speaker.features.waiting_clients import lists
from speaker.features.waiting_clients.backups import PROMPT_DELAYS, Backups
from speaker.features.waiting_clients.lists import BadList, Request, Update, VipPort
from speaker.features.waiting_clients.sharing import Sharing
from speaker.ipc.absences import Absence, NodeState, OwnSide
from speaker.ipc.messages import MAX_RELAYED, MemberStatus

DEAD = Absence("a", NodeState.DEAD, is_overdue=True)
VIP = VipPort(bytes([192, 0, 2, 1]), 5432)


def key(port, client="198.51.100.7", vip="192.0.2.1", protocol=6):
    return FlowKey(
        address_key(client), address_key(vip), port.to_bytes(2), (5432).to_bytes(2), protocol
    ).pack()


def member(name, *, reachable=True, start_id=1, **fields):
    return MemberStatus(name, "192.0.2.9", 7946, "alive", reachable, start_id=start_id, **fields)


def share(sharing, keys):
    """Return the messages of one scan, as their receivers decode them."""
    messages = sharing.end_scan(lists.scan(keys, sharing.begin_scan()))
    return {name: lists.decode(lists.encode(message)) for name, message in messages}


def list_ports(*clients):
    return sorted(flow.destination_port for each in clients for flow in lists.list_replies(dict(each)))


def make_sharing(names="abcd", near=""):
    sharing = Sharing("a")
    sharing.handle_members(map(member, names), set(near))
    return sharing


def make_backup(*ports):
    backup = Backups("b")
    report(backup)
    assert backup.handle_update(share(make_sharing(), map(key, ports))["b"])
    return backup


def report(backup, *absences):
    return backup.handle_members([*map(member, "abc")], absences, OwnSide.CONNECTED)


def run(backup, now, until, pod_nodes="ac"):
    """Play the driver, and return the client ports that are prompted at each time."""
    prompts = {}
    while now <= until:
        backup.handle_pods({VIP: set(pod_nodes)}, now)
        backup.take_first_prompts(now)
        if due := backup.take_due(now):
            prompts[round(now, 1)] = list_ports(*(each.items() for each in due))
        now = backup.find_next_deadline()
    return prompts


def test_a_list_has_the_tcp_connections_of_both_families():
    keys = [key(1), key(2, "2001:db8::7", "2001:db8::1"), key(3, protocol=132)]
    update = share(make_sharing(), keys)["b"]
    flows = [
        (ip_address(each.source), ip_address(each.destination), *each[2:])
        for each in lists.list_replies(dict(update.clients))
    ]
    assert flows == [
        (ip_address("192.0.2.1"), ip_address("198.51.100.7"), 6, 5432, 1),
        (ip_address("2001:db8::1"), ip_address("2001:db8::7"), 6, 5432, 2),
    ]


@pytest.mark.parametrize(
    ("names", "near", "backups"),
    [("abcd", "", "bc"), ("abcd", "d", "bd"), ("ab", "", "b"), ("0ab", "", "0b"), ("a", "", "")],
)
def test_the_backups_are_the_next_two_speakers_preferably_on_the_same_lan(names, near, backups):
    assert share(make_sharing(names, near), [key(1)]).keys() == set(backups)


def test_only_changes_are_sent_and_nothing_without_connections():
    sharing = make_sharing()
    assert share(sharing, []) == {}
    share(sharing, [key(1), key(2)])
    assert share(sharing, [key(1), key(2)]) == {}
    update = share(sharing, [key(2), key(3)])["b"]
    assert (update.is_complete, list_ports(update.clients)) == (False, [3])
    share(sharing, [])
    assert share(sharing, []) == dict.fromkeys("bc", Update("a", True, ()))
    assert not sharing.needs_complete_list
    assert share(sharing, []) == {}


@pytest.mark.parametrize("cause", ["restart", "lost message"])
def test_a_backup_without_the_list_gets_all_of_it(cause):
    sharing = make_sharing()
    share(sharing, [key(1)])
    if cause == "restart":
        sharing.handle_members([member("b", start_id=2), member("c")], set())
    else:
        sharing.handle_lost_list("b")
    assert share(sharing, [key(1)])["b"].is_complete


def test_a_former_backup_drops_its_list():
    sharing = make_sharing()
    share(sharing, [key(1)])
    sharing.handle_members(map(member, "bcd"), {"c", "d"})
    assert {name: list_ports(each.clients) for name, each in share(sharing, [key(1)]).items()} == {
        "b": [],
        "c": [1],
        "d": [1],
    }


@pytest.mark.parametrize("seed", range(10))
def test_a_backup_knows_each_open_connection_and_not_many_more_although_messages_are_lost(seed):
    rng, sharing, backup, ports = random.Random(seed), make_sharing(), make_backup(0), set()
    for step in range(60):
        if step < 58:
            ports = {each for each in ports if rng.random() < 0.8} | set(rng.sample(range(60000), 20))
        update, is_lost = share(sharing, map(key, ports)).get("b"), step < 58 and rng.random() < 0.2
        if update and (is_lost or not backup.handle_update(update)):
            sharing.handle_lost_list("b")
    report(backup, DEAD)
    (prompted,) = run(backup, 0, 0.5).values()
    assert ports <= set(prompted)
    assert len(prompted) <= 2 * len(ports)


def test_the_largest_list_fits_into_a_message_and_further_connections_are_left_out():
    keys = (key(port % 60000, f"2001:db8::{port // 60000}", "2001:db8::1") for port in range(70000))
    update = share(make_sharing("ab"), keys)["b"]
    assert lists.count(update.clients) == lists.MAX_CONNECTIONS
    assert len(lists.encode(update)) < MAX_RELAYED


@pytest.mark.parametrize(
    "message",
    [
        b"\xc1",
        [3, "a"],
        [1, "a", True, [[[bytes(5), 80], b""]]],
        [1, "a", True, [[[bytes(4), 70000], b""]]],
        [1, "a", True, [[[bytes(4), 80], bytes(7)]]],
        [1, "a", True, [[[bytes(4), 80], bytes(6 * (lists.MAX_CONNECTIONS + 1))]]],
    ],
    ids=range(6),
)
def test_an_invalid_message_is_refused(message):
    with pytest.raises(BadList):
        lists.decode(message if isinstance(message, bytes) else msgspec.msgpack.encode(message))


@pytest.mark.parametrize("state", [NodeState.DEAD, NodeState.REPLYING, NodeState.REMOVED])
def test_the_clients_of_an_overdue_node_are_prompted_for_a_while(state):
    backup = make_backup(1, 2)
    report(backup, Absence("a", NodeState.SILENT))
    assert run(backup, 0, 10) == {}
    report(backup, Absence("a", state, is_overdue=True))
    assert run(backup, 10, 1e9) == {round(10 + delay, 1): [1, 2] for delay in PROMPT_DELAYS}


@pytest.mark.parametrize(
    "absence",
    [
        Absence("a", NodeState.RETURNED),
        Absence("a", NodeState.AWAY),
        Absence("a", NodeState.REPLYING),
        Absence("a", NodeState.HUNG, is_overdue=True),
    ],
    ids=lambda absence: absence.state.value,
)
def test_neither_a_short_pause_nor_a_hang_prompts_anybody(absence):
    backup = make_backup(1)
    report(backup, absence)
    assert run(backup, 4, 1e9) == {}
    report(backup, DEAD)
    assert min(run(backup, 100, 1e9)) == 100 + PROMPT_DELAYS[0]


def test_a_reboot_prompts_at_once_but_only_the_former_clients():
    backup, reboot = make_backup(1), Absence("a", NodeState.REBOOTED)
    report(backup, reboot)
    assert backup.handle_update(share(make_sharing(), [key(2)])["b"])
    report(backup, reboot, Absence("a", NodeState.RETURNED, id=1))
    assert run(backup, 0, 1e9) == {delay: [1] for delay in PROMPT_DELAYS}


@pytest.mark.parametrize(("hosts", "rounds"), [(1, 17), (100, len(PROMPT_DELAYS))])
def test_a_host_with_many_connections_gets_more_rounds(hosts, rounds):
    backup = make_backup(1)
    keys = (key(port, f"198.51.100.{port % hosts}") for port in range(3000))
    assert backup.handle_update(share(make_sharing(), keys)["b"])
    report(backup, DEAD)
    assert len(run(backup, 0, 1e9)) == rounds


def test_the_clients_of_a_lone_primary_wait_for_another_pod():
    backup = make_backup(1)
    report(backup, DEAD)
    assert run(backup, 0, 900, pod_nodes="a") == {}
    assert min(run(backup, 900, 1e9, pod_nodes="c")) == 900 + PROMPT_DELAYS[0]


@pytest.mark.parametrize("pod_nodes", ["a", "ac"])
@pytest.mark.parametrize("end", [NodeState.RETURNED, NodeState.REBOOTED])
def test_after_a_return_only_a_rebooted_nodes_clients_are_prompted(end, pod_nodes):
    backup = make_backup(1)
    report(backup, DEAD)
    has_prompted = bool(run(backup, 0, 3, pod_nodes))
    assert report(backup, Absence("a", NodeState.RETURNING, is_overdue=True)) == [
        ("a", Request("b", has_prompted))
    ]
    assert run(backup, 3, 5, pod_nodes) == {}
    assert report(backup, Absence("a", end, is_overdue=True)) == []
    report(backup)
    assert bool(run(backup, 5, 1e9, pod_nodes)) == (end is NodeState.REBOOTED)


def test_a_list_from_a_short_return_counts_at_the_next_death():
    backup = make_backup(1)
    report(backup, DEAD)
    report(backup, Absence("a", NodeState.RETURNING, is_overdue=True))
    assert backup.handle_update(share(make_sharing(), [key(2)])["b"])
    report(backup, DEAD)
    assert run(backup, 0, 0.5) == {PROMPT_DELAYS[0]: [1, 2]}


def test_a_backup_whose_control_plane_has_restarted_gets_the_list_again():
    """Its data plane, and so its start ID, stays.  The only client is idle, so no new connection follows."""
    sharing, backup = make_sharing(), Backups("b", is_restarted=True)
    share(sharing, [key(1)])  # reaches the former control plane
    assert report(backup) == [("c", Request("b")), ("a", Request("b"))]
    assert report(backup) == []
    sharing.handle_lost_list("b")
    assert backup.handle_update(share(sharing, [key(1)])["b"])
    report(backup, DEAD)
    assert run(backup, 0, 1e9)


def test_a_backup_ignores_strangers_and_forgets_ports_without_a_service():
    backup = make_backup(1)
    assert backup.handle_update(Update("stranger", True, ((VIP, bytes(6)),)))
    assert not backup.handle_update(Update("c", False, ((VIP, bytes(6)),)))
    report(backup, DEAD)
    assert backup.list_waiting_ports() == {VIP}
    backup.handle_pods({}, 0)
    assert not backup.list_waiting_ports()
