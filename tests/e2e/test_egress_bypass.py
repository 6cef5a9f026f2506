"""A speaker finds pods whose packets bypass conntrack, also if that begins after SNAT has worked.

`start_pods` turns egress on for the Service `mail`, and starts its pods.  `open_calls` opens TCP and UDP
flows from them to a server outside.  `check` asserts that the server replies and sees the VIP as the source,
and returns the address and port that it sees for each flow.  In `/status`, `replying` lists the networks from
which replies have come: here the server's.
"""

from __future__ import annotations

import pytest

from lab.host import netns
from lab.outside.network import SERVER
from lab.outside.server import PORT
from speaker.features.persistence.kernel.conntrack import is_tracked
from speaker.features.persistence.kernel.keys import PROTOCOLS, address_key
from speaker.features.persistence.kernel.layout import FlowKey
from tests.e2e.senders import MAIL, open_senders
from tests.tools.waiting import eventually

pytestmark = pytest.mark.long


def test_old_conntrack_entries_hide_no_bypass():
    with open_senders(MAIL) as lab:
        lab.settle()
        (pod,) = lab.start_pods(["node-1"])
        node = lab.lan.nodes[pod.node].netns
        for call, seen in lab.check(lab.open_calls([pod])).items():
            ends = (
                address_key(seen.address),
                address_key(call.server),
                seen.port.to_bytes(2),
                PORT.to_bytes(2),
            )
            # The speaker reports a bypass for a packet that `is_tracked` does not find in conntrack.
            sent = FlowKey(*ends, PROTOCOLS[call.protocol])
            assert netns.inside(node, lambda sent=sent: is_tracked(sent))
        for attempt in eventually():
            with attempt:
                (service,) = lab.status(pod.node)["egress"]["services"]
                assert [each["replying"] for each in service["addresses"]] == [
                    ["192.0.2.0/24"],
                    ["2001:db8::/64"],
                ]

        hook = "type filter hook prerouting priority raw"
        netns.nft(node, f"table inet bypass {{ chain pods {{ {hook}; iifname {pod.interface} notrack; }}; }}")
        call = lab.call(pod, SERVER[0], "UDP")
        for attempt in eventually():
            with attempt:
                call.send()
                (service,) = lab.status(pod.node)["egress"]["services"]
                assert [each["kind"] for each in service["problems"]] == ["bypassed"]
