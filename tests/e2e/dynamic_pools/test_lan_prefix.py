"""Runs a pool of IPv6 suffixes beside a real radvd whose prefix changes.

`open_home(n)` runs Crier on n nodes, beside a client and a home router.  `wait_until_served` waits until a
Service has the address and the client gets a response there.  The pool entry ::200-::250 gives only the host
part; the prefix comes from the router's advertisements.
"""

from __future__ import annotations

import signal

import pytest

from lab.host import netns
from tests.e2e.dynamic_pools.home import Home, open_home
from tests.e2e.dynamic_pools.radvd import configure_radvd, start_radvd
from tests.tools.waiting import until

pytestmark = pytest.mark.long


async def wait_for_prefix(home: Home, prefix: str, suffixes: dict[str, str]) -> None:
    for service, suffix in suffixes.items():
        await home.wait_until_served(service, prefix + suffix)


async def test_services_keep_their_suffixes_in_each_new_prefix():
    async with open_home(3) as home:
        for name in ("client", "node-1", "node-2"):  # node-3 ignores router advertisements
            netns.set_sysctls(home.lan.host(name).netns, {"ipv6/conf/eth0/accept_ra": 2})
        home.create_pool("::200-::250")
        home.create_service("first", "IPv6")
        home.create_service("second", "IPv6")
        home.create_service("wish", "IPv6", loadBalancerIPs="::240")
        await until(lambda: "no node reports an IPv6 prefix" in home.messages("wish", "AllocationFailed"))

        start_radvd(home, "2001:db8:1::")
        await wait_for_prefix(home, "2001:db8:1::", {"first": "200", "second": "201", "wish": "240"})
        home.api.delete(home.path("service/first"))  # a new allocation would now give `second` another suffix
        suffixes = {"second": "201", "wish": "240"}

        configure_radvd(home, "2001:db8:2::", deprecated="2001:db8:1::")
        home.process("radvd").send(signal.SIGHUP)
        await wait_for_prefix(home, "2001:db8:2::", suffixes)

        await home.kill("radvd")  # as in a reboot, the router does not withdraw its prefix
        await home.kill("controller")
        start_radvd(home, "2001:db8:3::")
        await home.cluster.start_controller()
        await wait_for_prefix(home, "2001:db8:3::", suffixes)
        # The Services have moved although the nodes still prefer their addresses in the old prefix.
        assert "2001:db8:2:" in home.run("node-1", "ip -6 address show dev eth0 -deprecated")

        assert "in the LAN's prefix 2001:db8:3::/64" in home.crier("pools")
        explanation = home.crier("why", "wish", "-o", "wide")
        assert "follows the LAN's prefix, now 2001:db8:3::/64" in explanation
        assert "2 candidates" in explanation  # node-3 has no address in the prefix, so it may not announce
