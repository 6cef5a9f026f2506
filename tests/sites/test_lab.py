"""Plays sites in the lab, against the real MetalLB.  `CRIER_FIRST_SEED` chooses those of the long tests."""

import os

import pytest

from lab.sites.draw import draw_steps
from lab.sites.judge import judge, play_metallb
from lab.sites.network import list_possible_visits, metallb_serves

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("kube_programs")]

FIRST = int(os.environ.get("CRIER_FIRST_SEED", "0"))
QUICK = {"the only node has a macvlan pod, new addresses and a spare port": 20, "a node is rented": 23}


@pytest.mark.parametrize(
    "number",
    [
        *(pytest.param(number, id=name) for name, number in QUICK.items()),
        *(pytest.param(number, marks=pytest.mark.long) for number in range(FIRST, FIRST + 20)),
    ],
)
async def test_crier_serves_each_client_that_metallb_serves(number):
    steps = draw_steps(number)
    faults, _ = await judge(steps)
    assert not faults, f"seed {number}: {steps[0].site}\n{[each.event for each in steps]}"


@pytest.mark.long
@pytest.mark.parametrize("number", [2, 23])
async def test_metallb_serves_the_clients_that_its_model_serves(number):
    steps = draw_steps(number)
    expected = [{each for each in site.list_visits() if metallb_serves(site, each)} for _, site in steps]
    impossible = [set(site.list_visits()) - list_possible_visits(site) for _, site in steps]
    assert await play_metallb(steps, list(map(set.union, expected, impossible, strict=True))) == impossible
