"""Defines the input of all checks (`Survey`), and the decorator `check` that declares one.

A check is a function that takes a `Survey` and yields a `Finding` for each fault.  `diagnose.py` builds one
survey, and runs all checks on it.  The input comes from the Kubernetes API and from the speakers, which watch
each other by gossip.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from functools import cached_property

from crier.diagnosis.checks.vip.all_vips import judge_vips
from crier.diagnosis.finding import Finding, make_subjects
from crier.diagnosis.lines import node_lines, pool_lines
from crier.diagnosis.node_commands import adapt_commands
from crier.diagnosis.observer import build_pool_index
from crier.inspect.cluster import ClusterState
from crier.inspect.unread import NotRead
from crier.kube.model.pool import PoolIndex
from crier.ops.containment import Failure, Failures
from crier.ops.remedies import Remedy, kubectl, kubectl_edit_command

_FAILURES = Failures()
"""Is shared, so that the status page does not log the same bug for each request."""


class Survey:
    """The state of a cluster, and what several checks derive from it, computed once."""

    def __init__(self, cluster: ClusterState, changing: AbstractSet[str] = frozenset()) -> None:
        """`changing`: the Services that get time to start or move (`transitions.py`)."""
        self.cluster, self.changing = cluster, changing
        self.existing_nodes = {*cluster.read_part.nodes, *(speaker.node for speaker in cluster.speakers)}
        """Gossip also remembers deleted nodes, whose addresses may be in use again."""
        self.gossip_tests = {
            (node, port.name): port
            for node, host in cluster.host_reports.items()
            for port in host.gossip
            if port.name in self.existing_nodes
        }
        """Each speaker's test of another speaker's gossip port, by the testing node and the tested node."""
        self.vips_with_health = tuple(judge_vips(cluster, changing))
        """For each VIP, its row in `crier status`, and its health: whether clients reach it, or why not."""
        self.vips = tuple(line for line, _ in self.vips_with_health)
        self.nodes = node_lines(cluster.read_part, self.vips)
        """A table row for each node, with what the speakers report.  `cluster.nodes` has the Node objects."""
        self.pools = pool_lines(cluster.read_part)
        avoided = [document.avoided_pods for document in cluster.speaker_reports.values()]
        self.avoided_nodes = {node for each in avoided for node in each.nodes}
        """The dead nodes to whose pods some speaker sends no new connections."""

    @cached_property
    def avoiding_services(self) -> AbstractSet[str]:
        """The Services whose dead pods are avoided by every node that gets the packets of their VIPs."""
        by_node = {
            node: frozenset(document.avoided_pods.services)
            for node, document in self.cluster.speaker_reports.items()
            if node not in self.avoided_nodes
        }
        services = set[str]().union(*by_node.values())
        for vip in [vip for vip in self.vips if not services.isdisjoint(vip.services)]:
            for node in by_node.keys() & {*vip.answering, *vip.serving_nodes}:
                services -= set(vip.services) - by_node[node]
        return services

    @cached_property
    def pool_index(self) -> PoolIndex:
        """Finds the IPAddressPool that contains an address."""
        return build_pool_index(self.cluster)

    def speaker_pod(self, node: str) -> str:
        """Return the name of the speaker's pod on a node; "" if it has none."""
        return next(line.speaker for line in self.nodes if line.name == node)

    def advise_reading_log(self, pod: str, words: str = "read its log") -> Remedy:
        return Remedy(words, kubectl(self.cluster.namespace, "logs", pod))

    def advise_editing(self, kind: str, name: str, words: str) -> Remedy:
        """Return a remedy that ends with `kubectl edit` for an object in Crier's namespace."""
        return Remedy(words, kubectl_edit_command(kind, self.cluster.namespace, name))

    def why_missing(self, need: str) -> str:
        """Return why an input of a check is missing; "" if it was read.  `check` lists the inputs."""
        if why := self.cluster.unread.get(need) or self.cluster.read_errors.get(need):
            return f"{need} were not read: {why}"
        if need == "hosts" and not self.cluster.host_reports:
            return "no speaker reported the settings of its node"
        return "no speaker answered" if need == "speakers" and not self.cluster.speaker_reports else ""


@dataclass(frozen=True, slots=True)
class DeclaredCheck:
    """One check of `crier doctor`.  The decorator `check` makes it, and describes its fields."""

    name: str
    ok_text: str
    needs: tuple[str, ...]
    find: Callable[[Survey], Iterable[Finding]]

    def run(self, survey: Survey) -> Iterator[Finding]:
        """Return the check's findings, or one finding that says that it passed or was skipped."""
        boundary = _FAILURES.add_boundary(f"the check `{self.name}`", "it may miss a problem")
        findings: list[Finding] = []
        with boundary.contain():
            why = next(filter(None, map(survey.why_missing, self.needs)), "")
            try:
                findings += [Finding("skipped", why)] if why else self.find(survey)
            except NotRead as problem:
                findings.append(Finding("skipped", str(problem)))
        if boundary.failure:
            findings.append(describe_failure(boundary.failure))
        if self.ok_text and not findings:
            findings = [Finding("ok", self.ok_text)]
        named = (replace(finding, check=finding.check or self.name) for finding in findings)
        return (adapt_commands(finding, survey.cluster.read_part) for finding in named)


def describe_failure(failure: Failure) -> Finding:
    """Return the finding for an exception that a program of Crier has contained."""
    remedy = Remedy("report the bug with this output and a support bundle", "crier support-bundle")
    return Finding(
        "error" if failure.services else "warning",
        str(failure),
        remedy,
        grade="seen",
        evidence=f"raised at {failure.place}",
        subjects=make_subjects("Service", *failure.services),
    )


def check(
    name: str, *, ok: str = "", needs: Sequence[str] = ()
) -> Callable[[Callable[[Survey], Iterable[Finding]]], DeclaredCheck]:
    """Declare a function of a module in `checks` as a check.

    A check that uses a kind of objects that was not read is skipped from there on.

    Args:
        name: the check's name in `crier doctor`.
        ok: what `crier doctor` prints if the function finds nothing.
        needs: the inputs without which the check is skipped: plural names of API resources, `speakers` for
            the speakers' `/status` documents, and `hosts` for their `/host` documents.
    """
    return lambda find: DeclaredCheck(name, ok, tuple(needs), find)
