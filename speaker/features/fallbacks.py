"""Brings the node into a safe state when a feature has failed.  `speaker/feature_list.py` names each state.

A function here gets the same arguments as its feature's constructor, with None for a needed feature that has
failed, too.  It must also work if its feature cannot be imported, so it imports only what it uses, and late.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final

import trio

from crier.kube import resources
from crier.kube.errors import ApiError, NotFound
from crier.kube.model import node_report, states
from crier.kube.model.node_entry_report import SpeakerReport
from crier.kube.model.node_facts import LAN_REPORT_ANNOTATION, NODE_ENTRY_REPORT_ANNOTATION
from crier.ops.pacing import backoff_seconds
from speaker.controlplane.feature import Context
from speaker.installation import Installation
from speaker.ipc.messages import ConnectionRules, MedBid, PublishBid, Successors
from speaker.own_lease import annotate_lease

if TYPE_CHECKING:
    from speaker.features.dynamic_pools.feature import DynamicPools

POLL_INTERVAL: Final = 1.0
"""Seconds between two looks whether a watch has read its objects."""


async def stop_forwarding(context: Context) -> None:
    """Stop the BPF program, whose maps nobody updates.  Let the node take VIPs without it."""
    context.send(ConnectionRules(ready=True, keeps=False, spreads=False))
    from speaker.features.persistence.kernel import layout, leftovers, loader, program, state_file

    try:
        own = program.PersistenceProgram(loader.read_inherited_descriptors(os.environ))
    except loader.NotLoaded:  # the previous speaker's program may still be attached
        installation = Installation.of(context.settings)
        interfaces = state_file.read(installation.state_file).interfaces
        await trio.to_thread.run_sync(
            partial(leftovers.remove_programs, installation, interfaces, keep=frozenset())
        )
    else:
        own.end_lease()
        # The next instance must learn the open flows before the program forwards again.
        own.write_settings(own.read_settings()._replace(mode=layout.Mode.STANDBY, takes_new=False))


async def withdraw_handovers(context: Context) -> None:
    context.send(Successors({}))
    statuses, namespace = context.cluster.l2_statuses, context.settings.namespace
    reports = (
        states.SAFE_HANDOVER_ANNOTATION,
        states.FAILED_TARGETS_ANNOTATION,
        states.UNANSWERED_ANNOTATION,
    )
    resource, patch = resources.SERVICE_L2_STATUSES, {"metadata": {"annotations": dict.fromkeys(reports)}}
    await _wait_until(lambda: statuses.synced)
    for status in list(statuses.objects.values()):
        has_report = status.safe_handover_to or status.failed_targets or status.unanswered
        if has_report and status.node_label == context.settings.node_name:
            write = partial(context.api.patch, resource, status.name, patch, namespace=namespace)
            await _keep_trying(context, resource, write)


async def stop_snat(context: Context, *_needed: object) -> None:
    """Remove the SNAT rules, because other pods may get these addresses.  Open flows keep their ports."""
    from speaker.features.persistence.kernel import leftovers

    await trio.to_thread.run_sync(leftovers.remove_egress_table, Installation.of(context.settings))


async def mark_ports_as_outdated(context: Context) -> None:
    """Keep the reported ports protected, and tell the controller that the node may have further ones."""
    await _wait_until(lambda: context.cluster.node_leases.synced)
    lease = context.cluster.own_lease
    if report := SpeakerReport.parse(lease.node_entry_report if lease else ""):
        await _annotate_lease(context, NODE_ENTRY_REPORT_ANNOTATION, str(report._replace(omits_ports=True)))


async def withdraw_down_nodes(context: Context) -> None:
    await _annotate_lease(context, node_report.ANNOTATION, None)


async def withdraw_med(context: Context) -> None:
    """Make the other speakers stop bidding, and send the MED 0, which loses to no dead node's route."""
    context.send(PublishBid(MedBid()))
    context.bgp.set_outbidding(is_outbidding=False)
    peers = context.cluster.bgp_peers
    await _wait_until(lambda: peers.synced)
    if not context.bgp.explain_no_med():
        context.bgp.set_meds({peer.name: 0 for peer in peers.objects.values() if peer.gossip_failover})


async def withdraw_lan_report(context: Context) -> None:
    await _annotate_lease(context, LAN_REPORT_ANNOTATION, None)


async def withdraw_prefixes(_context: Context, dynamic_pools: DynamicPools | None) -> None:
    if dynamic_pools is not None:
        dynamic_pools.report_prefixes({})


async def resign_as_dhcp_client(_context: Context, dynamic_pools: DynamicPools | None) -> None:
    if dynamic_pools is not None:
        dynamic_pools.report_leases(None)


async def _wait_until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 - the feature's hooks, which would tell, are not called
        await trio.sleep(POLL_INTERVAL)


async def _annotate_lease(context: Context, annotation: str, value: str | None) -> None:
    write = partial(annotate_lease, context.api, context.settings, {annotation: value})
    await _keep_trying(context, resources.LEASES, write)


async def _keep_trying(
    context: Context, resource: resources.Resource, write: Callable[[], Awaitable[object]]
) -> None:
    """Call `write` until it succeeds, or its object is gone."""
    for failures in count(1):
        try:
            with suppress(NotFound):
                await write()
        except ApiError:
            context.count_api_error(resource.kind)
            await trio.sleep(backoff_seconds(failures))
        else:
            return
