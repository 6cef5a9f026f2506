"""Tests the live picture and the report of a drill, with long and hostile names of nodes."""

import io
import json
from xml.etree import ElementTree

import pytest
from rich.text import Text

from crier.inspect.local_probe import ClientLocation
from crier_cli.common.output import Output
from crier_cli.drill import report
from crier_cli.drill.plan import Plan
from crier_cli.drill.steps import Steps
from crier_cli.drill.verdict import DrillStep, Judge
from crier_cli.drill.view import View, make_panel
from crier_cli.measuring import picture
from tests.crier_cli.builders import NODES, cluster
from tests.crier_cli.drill.probes import observe
from tests.speaker.controlplane.builders import pool_object

LONG = tuple(f"production-worker-{number}.rack-12.frankfurt.example.org" for number in range(4))
HOSTILE = ("<script>alert(1)</script>", "\x1b[2J[red]&")


def finished_drill(nodes):
    steps = Steps(None, None, Plan(nodes, nodes), Judge("2001:db8::200", ClientLocation("2001:db8::2")))
    steps.observations = observe([node for node in nodes for _ in range(200)], nodes=nodes)
    steps.finished = [
        DrillStep(kind="move", event=f"move to {node}", node=node, at_s=at, outage_ms=0, connections_open=20)
        for at, node in enumerate(nodes[1:], 1)
    ]
    return steps


@pytest.mark.parametrize("nodes", [LONG, HOSTILE, tuple(f"{'x' * 60}-{number}" for number in range(4))])
def test_the_picture_fits_80_columns_and_tells_the_nodes_apart(nodes):
    lines = [line.plain for line in picture.draw([make_panel(finished_drill(nodes))], 80, 21)]
    assert all(len(line) <= 80 and line.isprintable() for line in lines)
    assert len({line.split()[0] for line in lines[2 : 2 + len(nodes)]}) == len(nodes)


def test_text_stays_text_in_the_report_and_no_old_capture_remains(tmp_path):
    steps = finished_drill(HOSTILE)
    (tmp_path / "frames.pcap").touch()
    files = report.write(tmp_path, report.build(steps, cluster(), "<b>lan"), steps)
    assert sorted(each.name for each in tmp_path.iterdir()) == files == ["report.json", "timeline.svg"]
    svg = ElementTree.parse(tmp_path / "timeline.svg").getroot()
    assert {each.tag.partition("}")[2] for each in svg.iter()} == {"svg", "style", "text", "rect", "line"}
    assert "pool <b>lan" in "".join(svg.itertext())
    assert json.loads((tmp_path / "report.json").read_text())["nodes"] == list(HOSTILE)


def test_the_next_output_replaces_each_picture_but_the_last():
    output = Output(stream := io.StringIO())
    output.redraw([Text("one"), Text("two")])
    output.say("line")
    output.redraw([Text("three")], is_last=True)
    output.say("end")
    assert stream.getvalue() == "one\ntwo\n\r\x1b[2A\x1b[Jline\nthree\nend\n"


def test_the_result_names_the_nodes_and_the_ip_family_without_a_move():
    def list_notes(nodes, *addresses):
        state = cluster(pools={"lan": pool_object("lan", *addresses)})
        return report.build(finished_drill(nodes), state, "lan").notes

    assert list_notes(NODES, "10.0.0.0/30", "fd00::/64") == (
        "not tested: iris1 got no move; choose nodes with --node",
        "not tested: IPv4 got no move; omit --ipv6",
    )
    assert not list_notes((*NODES, NODES[0]), "fd00::/64")


def test_a_terminal_gets_plain_lines_that_break_between_words(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    stream = io.StringIO()
    stream.isatty = lambda: True
    View(Output(stream), finished_drill(LONG)).say("announcement " * 10)
    assert max(map(len, stream.getvalue().splitlines())) <= 80
    assert stream.getvalue().split().count("announcement") == 10
