"""The record of incidents through an update from 264cb152, a rollback, and the next update.

That build's own decoder and merger run in a process of their own.
"""

from __future__ import annotations

import json
import subprocess

from msgspec.structs import replace

from crier.kube.model.incidents import (
    MAX_RECORD_SIZE,
    Cause,
    Connections,
    Incident,
    Kind,
    encode,
)
from crier.policy.incidents import shorten
from tests.crier.policy.stored_record import START, record_all
from tests.e2e.migration import releases

OLD_CONTROLLER = """
import sys
from crier.kube.model.incidents import Connections, Incident, Takeover, decode, encode
from crier.policy.incidents import merge_reports
from speaker.features.incidents.journal import Journal

journal, start, hit = Journal("a"), float(sys.argv[1]), {"x/web": 0.0}
for at in (start, start + 60):  # the journal folds these
    pause = Incident(kind="node", subject="b", cause="pause", begin=at, end=at + 3, services=hit)
    journal.put(pause)
    journal.add_late_connections("b", Connections(reset=2))
journal.put(Incident(kind="network", begin=start + 100, end=start + 110, nodes={"a": start + 110}))
journal.put(Incident(kind="cluster", begin=start + 120, end=start + 200))
journal.put(Incident(kind="bgp", subject="tor", begin=start + 300, end=start + 320, nodes={"a": start + 320}))
ends = {"x/db": start + 409}
journal.put(Incident(kind="service", cause="no_pod", begin=start + 400, end=start + 409, services=ends))
print(encode(merge_reports(decode(sys.stdin.read(), 200), journal.incidents)))
"""


def test_no_incident_is_lost(tmp_path):
    releases.unpack("264cb152", tmp_path)

    def run_old_controller(index, start):
        command = [*releases.python_in(tmp_path), "-c", OLD_CONTROLLER, str(start)]
        text = encode(index, MAX_RECORD_SIZE)
        return json.loads(
            subprocess.run(command, input=text, capture_output=True, text=True, check=True).stdout
        )

    first = run_old_controller([], START)
    archive, index = record_all([], index=first)
    assert json.loads(encode(replace(each, id="", sources={}) for each in archive)) == first
    assert [each.count for each in archive] == [2, 1, 1, 1, 1]

    services = {f"team/service-{number:03}": 0.0 for number in range(300)}
    resets = {"w": {"team/service-299": Connections(reset=4)}}
    deaths = [
        Incident(
            kind=Kind.NODE,
            subject="c",
            cause=Cause.REBOOT,
            begin=at,
            end=at + 50,
            services=services,
            resets=resets,
        )
        for at in (START + 1000 * number for number in range(1, 31))
    ]
    archive, index = record_all(map(shorten, deaths), archive, index)
    rolled_back = run_old_controller(index, START + 86_400)
    assert [each["begin"] for each in rolled_back[:35]] == [each.begin for each in archive]

    updated, _ = record_all([], archive, rolled_back)
    assert (len(updated), updated[5:35]) == (
        40,
        tuple(replace(old, sources=new.sources) for old, new in zip(archive[5:], updated[5:], strict=False)),
    )
    assert updated[34].resets == resets
