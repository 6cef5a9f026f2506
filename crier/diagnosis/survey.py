"""Declares checks, and gives them their input."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from crier.diagnosis.finding import Finding
from crier.diagnosis.lines import node_lines, pool_lines
from crier.diagnosis.vips import judge_vips, pool_index
from crier.inspect.cluster import ClusterState


class Survey:
    """A cluster, and what several checks derive from it."""

    def __init__(self, cluster: ClusterState) -> None:
        self.cluster = cluster
        self.namespace = cluster.namespace
        self.documents = cluster.documents
        self.hosts = cluster.hosts
        existing = {*cluster.nodes, *(speaker.node for speaker in cluster.speakers)}
        self.ports = {
            (node, port.name): port
            for node, host in self.hosts.items()
            for port in host.gossip
            if port.name in existing  # gossip remembers a deleted node, whose address another one may have
        }
        """The tests of gossip ports, by the node that asked and the one that should answer."""
        self.index = pool_index(cluster)
        self.verdicts = tuple(judge_vips(cluster))
        """The line of each address and the verdict about it."""
        self.vips = tuple(line for line, _ in self.verdicts)
        self.nodes = node_lines(cluster, self.vips)
        self.pools = pool_lines(cluster)

    def pod_of(self, node: str) -> str:
        return next(line.speaker for line in self.nodes if line.name == node)

    def lacks(self, need: str) -> str:
        """Return why an input is missing; "" if it is there.  `need`: see `check`."""
        if why := self.cluster.unread.get(need) or self.cluster.gaps.get(need):
            return f"{need} were not read: {why}"
        if need == "hosts" and not self.hosts:
            return "no speaker reported the settings of its node"
        return "no speaker answered" if need == "speakers" and not self.documents else ""


@dataclass(frozen=True, slots=True)
class Rule:
    """One check of `crier doctor`: its name, the data that it needs, and its function."""

    name: str
    well: str
    needs: tuple[str, ...]
    find: Callable[[Survey], Iterable[Finding]]

    def run(self, survey: Survey) -> Iterator[Finding]:
        if why := next(filter(None, map(survey.lacks, self.needs)), ""):
            found = [Finding("skipped", why)]
        else:
            found = list(self.find(survey))
        if self.well and not found:
            found = [Finding("ok", self.well)]
        return (replace(finding, check=finding.check or self.name) for finding in found)


def check(
    name: str, *, ok: str = "", needs: Sequence[str] = ()
) -> Callable[[Callable[[Survey], Iterable[Finding]]], Rule]:
    """Declare a function of a module in `checks` as a check.

    Args:
        name: the check's name in `crier doctor`.
        ok: what `crier doctor` prints if the function finds nothing.
        needs: the inputs without which the check is skipped: plural names of API resources, `speakers` for
            the speakers' `/status` documents, and `hosts` for their `/host` documents.
    """
    return lambda find: Rule(name, ok, tuple(needs), find)
