"""Compares what `crier status` and `crier why` say about one Service, by their JSON output.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator

from crier.diagnosis.scales import SEVERITY_OF_HEALTH
from crier.diagnosis.step_names import StepName
from lab.rest import Object


def find_contradictions(status: Object, why: Object) -> Iterator[str]:
    """Yield a sentence for each contradiction.

    Only `why` opens connections, so it alone may find a symptom.  But if it knows the cause, `status` must
    name that, too, unless Crier does not serve the Service.
    """
    service, is_healthy = why["service"], why["verdict"] in ("works", "unconfirmed")
    for vip in (each for each in status["vips"] if service in each["services"]):
        if is_healthy and SEVERITY_OF_HEALTH[vip["health"]] == "error":
            yield f"status says that {vip['address']} is {vip['health']}, but why: {why['conclusion']}"
        if vip["owner"] not in {each["owner"] for each in why["vips"]}:
            yield f"only status says that {vip['owner'] or 'no node'} has {vip['address']}"
    for problem in (each for each in status["problems"] if each["severity"] == "error"):
        is_about_it = service in problem["about"].split(", ") or {*problem["addresses"]} & {*why["addresses"]}
        if is_healthy and is_about_it:
            yield f"status has the error '{problem['text']}', but why: {why['conclusion']}"
    is_served = all(step["state"] == "ok" for step in why["steps"] if step["step"] == StepName.SERVICE)
    knows_cause = is_served and not is_healthy and why["grade"] != "possible"
    if knows_cause and _read_advice(why) not in map(_read_advice, status["problems"]):
        yield f"status lacks the remedy of why: {why['conclusion']}"


def _read_advice(entry: Object) -> str:
    """Return a remedy without its node and command, which `status` has only for the first of its subjects."""
    return str(entry["remedy"].removesuffix(entry["command"]).partition("; on ")[0])
