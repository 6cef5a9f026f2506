"""Hunts for harm to connections with random networks and faults; lab/nemesis says how.

    python -m tests.e2e.long.nemesis [--seed N] [--seeds 5] [--events 200] [--speakers COMMIT|DIRECTORY]
                                 [--egress | --no-egress] [--only KIND] [--part trials|rounds]

Needs root.  Each seed has trials of single faults, and then rounds with `--events` overlapping events.  The
exit status is 1 if a promise is broken.
"""

from __future__ import annotations

import argparse
import os
import pickle
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from lab import router
from lab.cluster import check_machine, our_programs
from lab.nemesis import report
from lab.nemesis.cluster import Speakers
from lab.nemesis.events import Kind, draw_rounds
from lab.nemesis.hunt import hunt
from lab.nemesis.network import draw_network
from lab.nemesis.traces.cluster import open_cluster
from lab.nemesis.traces.faults import draw_faults, draw_variant
from lab.nemesis.traces.incidents import compare_record, count_episodes
from lab.nemesis.traces.report import list_problems, summarize
from lab.nemesis.traces.trial import run_trial
from lab.nemesis.verdict import check
from tests.e2e.migration import releases

LAST_RELEASE: Final = releases.RELEASES[-1]
MAX_EVENTS: Final = 600
"""With more events for one seed, a slow machine could use up the client's ports."""


def find_speakers(tested: str | None, directory: Path) -> Speakers:
    old = releases.programs(LAST_RELEASE, directory / LAST_RELEASE).speaker
    if tested is None:
        return Speakers(our_programs().speaker, old)
    if tested == LAST_RELEASE:
        return Speakers(old, old)
    if Path(tested).is_dir():
        return Speakers(releases.programs_in(Path(tested).resolve()).speaker, old)
    return Speakers(releases.programs(tested, directory / "tested").speaker, old)


def run_seed(seed: int, speakers: Speakers, options: argparse.Namespace) -> bool:
    """Return True if all promises hold."""
    parts = {"trials": run_trials, "rounds": run_rounds}
    results = [run(seed, speakers, options) for name, run in parts.items() if options.part in (None, name)]
    return all(results)


def run_trials(seed: int, speakers: Speakers, options: argparse.Namespace) -> bool:
    """Make single faults on a cluster with kube-proxy.  Return True if they leave no forbidden trace."""
    variant, has_passed = draw_variant(seed), True
    pod_network = ", overlay" * variant.overlay + ", bridges" * variant.bridges
    say(seed, f"trials with {variant.nodes} nodes, {variant.family}, {variant.proxy_mode}{pod_network}")
    with open_cluster(variant, print, logs=options.keep and options.keep / f"{seed}-trials") as cluster:
        cluster.speaker_command = speakers.tested
        cluster.set_up()
        for fault in draw_faults(seed, variant.nodes):
            episodes = count_episodes(cluster)
            trial = run_trial(cluster, fault)
            of_record = [] if options.speakers else compare_record(cluster, fault, episodes)
            say(seed, summarize(trial))
            for problem in (*list_problems(trial), *of_record):
                print(f"  {problem}")
                has_passed = False
    if not has_passed:
        other = f" --speakers {options.speakers}" if options.speakers else ""
        print(f"repeat: python -m tests.e2e.long.nemesis --seed {seed} --part trials{other}")
    return has_passed


def say(seed: int, text: str) -> None:
    print(f"{time.strftime('%T')} seed {seed}: {text}", flush=True)


def run_rounds(seed: int, speakers: Speakers, options: argparse.Namespace) -> bool:
    """Make overlapping faults on a random network.  Return True if all promises hold."""
    network = draw_network(seed)
    if options.egress:
        network = replace(network, egress=True)
    elif options.egress is False or options.speakers:
        network = replace(network, egress=False)
    say(seed, f"rounds with {report.describe_network(network)}")
    logs = options.keep / str(seed) if options.keep else None
    rounds = draw_rounds(seed, network, options.events, options.only or tuple(Kind))
    history = trio.run(hunt, seed, network, rounds, speakers, logs)
    if logs:
        (logs / "history.pickle").write_bytes(pickle.dumps(history))
    verdict = check(history)
    if verdict.tolerated:
        print("tolerated:", *report.describe_harms(verdict.tolerated, history), sep="\n")
    if verdict.violations:
        print("\n".join(report.describe_failure(history, verdict)))
        other = " --part rounds" + (f" --speakers {options.speakers}" if options.speakers else "")
        other += {None: "", True: " --egress", False: " --no-egress"}[options.egress]
        other += "".join(f" --only {kind}" for kind in options.only or ())
        print(f"repeat: python -m tests.e2e.long.nemesis --seed {seed} --events {options.events}{other}")
    say(seed, report.summarize(history, verdict))
    return not verdict.violations


def main() -> int:
    first = int(os.environ.get("CRIER_FIRST_SEED") or time.time())
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seed", type=int, default=first, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
    parser.add_argument("--events", type=int, default=200, help="the number of events for each seed")
    parser.add_argument("--part", choices=("trials", "rounds"), help="run only this part of each seed")
    parser.add_argument("--speakers", help="run the speakers of this commit or checkout")
    parser.add_argument(
        "--egress",
        action=argparse.BooleanOptionalAction,
        help="whether pods open flows, too (the seed decides; with --speakers, they do not)",
    )
    parser.add_argument(
        "--only", action="append", type=Kind, choices=list(Kind), help="draw only this event; may be repeated"
    )
    parser.add_argument("--keep", type=Path, help="write each seed's logs and history to this directory")
    options = parser.parse_args()
    if not 0 < options.events <= MAX_EVENTS:
        parser.error(f"--events: {options.events} is not between 1 and {MAX_EVENTS}; use more seeds")
    check_machine()
    router.check("bird")
    with tempfile.TemporaryDirectory() as directory:
        speakers = find_speakers(options.speakers, Path(directory))
        seeds = range(options.seed, options.seed + options.seeds)
        failed = [seed for seed in seeds if not run_seed(seed, speakers, options)]
    print(f"failed seeds: {failed}" if failed else "all seeds have passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
