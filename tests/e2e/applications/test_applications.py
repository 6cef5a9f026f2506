"""Neither the command's tests nor Crier's moves harm real servers.

The tests share one `site`.  Between them each server has one pod, and all but FTP's are on one node.
`sessions` has an open session with each server.
"""

from contextlib import ExitStack

import pytest

from tests.e2e.applications.servers import DATABASE, DNS, SERVERS, VNC
from tests.e2e.applications.sessions import connect
from tests.e2e.applications.site import open_site
from tests.tools.waiting import eventually

pytestmark = [pytest.mark.system, pytest.mark.root]

MOVABLE = (DATABASE, DNS, VNC)
"""An FTP session has several connections, so its VIP must not move while it is open."""


@pytest.fixture(scope="module")
def site(kube_programs):
    with open_site(kube_programs) as opened:
        yield opened


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def sessions(site, stack):
    return [site.log_in(stack, server) for server in SERVERS]


def assert_new_clients_log_in(site):
    with ExitStack() as stack:
        for server in SERVERS:
            site.log_in(stack, server)


def read_traces(site):
    return {server.name: (site.read_log(server), site.count_arrivals(server)) for server in SERVERS}


@pytest.mark.parametrize("runs", [2, pytest.param(20, marks=[pytest.mark.long, pytest.mark.timeout(1800)])])
def test_why_status_and_doctor_reach_no_server(site, runs):
    for _ in range(runs):
        with ExitStack() as stack:  # dnsmasq ends a connection after a few minutes
            sessions = [site.log_in(stack, server) for server in SERVERS]
            before = read_traces(site)
            for arguments in (*(("why", server.name) for server in SERVERS), ("status",), ("doctor",)):
                done = site.cluster.run_crier(*arguments)
                assert read_traces(site) == before, arguments
                assert done.returncode == 0, done.stdout + done.stderr
            site.use(sessions)
    assert_new_clients_log_in(site)


@pytest.mark.parametrize("server", SERVERS, ids=lambda server: server.name)
def test_a_connection_without_data_would_leave_a_trace(site, stack, server):
    log, (handshakes, _) = site.read_log(server), site.count_arrivals(server)
    site.on_client(connect, stack, site.vips[server], server.tcp_ports[0])
    for attempt in eventually():
        with attempt:
            assert site.count_arrivals(server)[0] == handshakes + 1
            assert server.connection_line in site.read_log(server).removeprefix(log)


def test_a_datagram_would_leave_a_trace(site, stack):
    log, (_, datagrams) = site.read_log(DNS), site.count_arrivals(DNS)
    site.log_in(stack, DNS)
    assert site.count_arrivals(DNS)[1] == datagrams + 1
    assert "query[A]" in site.read_log(DNS).removeprefix(log)


@pytest.mark.parametrize("is_cordoned", [False, True], ids=["plain", "cordoned"])
def test_sessions_survive_an_upgrade_and_vips_stay_with_their_pods(site, stack, sessions, is_cordoned):
    pods_node = site.pods[DATABASE][0].node
    if is_cordoned:
        stack.enter_context(site.cordoned(pods_node))
    for node in [pods_node] if is_cordoned else site.cluster.lan.nodes:
        with site.replacing_speaker(node):
            site.use(sessions)
            assert_new_clients_log_in(site)
            assert site.find_owners(MOVABLE) == {pods_node}
        site.use(sessions)
    site.wait_until_vips_are_at_newest_pods(MOVABLE)
    site.use(sessions)


def test_sessions_survive_when_a_cordon_moves_their_vips_to_a_second_pod(site, stack, sessions):
    node = site.pods[DATABASE][0].node
    for server in MOVABLE:
        site.start_pod(server, site.find_other_node(node))
        stack.callback(site.delete_oldest_pod, server)
    site.use(sessions)
    with site.cordoned(node):
        site.wait_until_vips_are_at_newest_pods(MOVABLE)
        site.use(sessions)
        assert_new_clients_log_in(site)
    site.use(sessions)


def test_clients_that_reconnect_at_once_to_a_replaced_pod_keep_their_sessions(site, stack):
    node = site.find_other_node(*(pod.node for [pod] in site.pods.values()))
    sessions, before = [], [site.find_responders(server) for server in SERVERS]
    for server in SERVERS:
        site.delete_oldest_pod(server)
        site.start_pod(server, node)
        sessions.append(site.log_in(stack, server))
    site.use(sessions)
    assert_new_clients_log_in(site)
    assert [site.find_responders(server) for server in SERVERS] == before
