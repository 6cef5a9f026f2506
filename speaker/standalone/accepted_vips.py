"""Puts the VIPs that this machine owns on its loopback interface, for the speaker without Kubernetes.

Each address has a short lifetime, which `AcceptedVips.run` keeps extending, so the kernel removes it if the
speaker dies.  When a VIP moves away, its connections are reset and the address is removed.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import trio

from crier.net.nftables.table import KernelTable
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.standalone import kernel, old_connections
from speaker.standalone.kernel import Address

log = logs.get(__name__)

EXTEND_INTERVAL: Final = 1.0
"""Seconds after which the lifetime of the addresses is extended."""
MAX_EXTEND_DELAY: Final = 1.0
"""If the extension is late by more seconds than this, the process was suspended."""
LINGER: Final = 0.05
"""Seconds for which the kernel accepts packets after the VIP has moved.  Some are still on their way, because
their senders have just received the new owner's gratuitous ARP."""
DRAIN_TIME: Final = 2.0
"""Replaces `LINGER` if only the speaker stops, so that the application can finish running requests.  It
must be less than the lifetime of an address, `kernel.LIFETIME`."""
EXPIRY_TIME: Final = kernel.LIFETIME + 2.0
"""Seconds after which the kernel has surely removed an address that nobody extends."""


class AcceptedVips:
    """Makes this machine's kernel accept packets for exactly the VIPs that the machine owns."""

    def __init__(self, vips: Collection[Address]) -> None:
        """Start without owning any of these VIPs."""
        self._has_ipv4 = any(vip.version == 4 for vip in vips)
        self._leftovers = [vip for vip in vips if kernel.is_on_loopback(vip)]
        """The VIPs that an earlier process had when it crashed, or that another speaker has."""
        self._owned: set[Address] = set()
        self._released: dict[Address, float] = {}
        """The time at which each VIP that has moved away must be removed from the kernel."""
        self._forwarding: dict[Address, tuple[float, KernelTable]] = {}
        """For each VIP whose old connections are forwarded to its previous owner: the end time, and the
        nftables table that does it.
        """
        self._stopping = False
        self._wakeup = Wakeup()

    def accept(self, address: Address, interface: str, old_owner: Address | None = None) -> None:
        """Accept a VIP from now on.

        `interface` announces it.  `old_owner`: the machine that serves older connections, if only its speaker
        has stopped.
        """
        self._released.pop(address, None)
        self._owned.add(address)
        # This kernel would reset the old owner's connections, so forward their packets for a while.
        if old_owner is not None and old_owner.version == address.version and address not in self._forwarding:
            self._forward(address, interface, old_owner)
        self._add_or_extend(address)
        self._wakeup.set()

    def release(self, address: Address) -> None:
        """Accept a VIP no longer, because another machine has it."""
        if address in self._owned:
            self._owned.discard(address)
            # The VIP stays for that time, so its lifetime is extended once more.
            self._released[address] = trio.current_time() + (DRAIN_TIME if self._stopping else LINGER)
            self._add_or_extend(address)
            self._wakeup.set()

    async def run(self) -> None:
        """Extend the lifetime of owned VIPs, and remove released ones.  Never returns."""
        self._silence_arp()
        extend_at = trio.current_time() + EXTEND_INTERVAL
        while True:
            ends = (at for at, _ in self._forwarding.values())
            await self._wakeup.wait(min([extend_at, *self._released.values(), *ends]))
            now = trio.current_time()
            if now >= extend_at + MAX_EXTEND_DELAY:
                # This process was suspended, and another machine may own the VIPs by now.  Wait a moment with
                # the extension, so that the election can release them first.
                extend_at = now + LINGER
            elif now >= extend_at:
                extend_at = now + EXTEND_INTERVAL
                for address in self._owned:
                    self._add_or_extend(address)
                self._silence_arp()
            for address in [address for address, (at, _) in self._forwarding.items() if now >= at]:
                self._forwarding.pop(address)[1].close()
            for address in [address for address, at in self._released.items() if now >= at]:
                await self.remove(address)

    async def close_leftovers(self) -> None:
        """Reset the connections of the VIPs that a crashed process had, unless they have come back."""
        await trio.sleep(EXPIRY_TIME)
        for address in self._leftovers:
            if not kernel.is_on_loopback(address):  # otherwise a running speaker extends it
                await self.remove(address)

    async def remove(self, address: Address) -> None:
        """Reset the connections of a VIP that this machine does not own, and remove it from the kernel."""
        try:
            closed = await trio.to_thread.run_sync(kernel.close_connections, address)
        except OSError as problem:
            log.warning("connections_not_closed", address=str(address), error=problem)
        else:
            if closed:
                log.info("connections_closed", address=str(address), count=closed)
        if address in self._owned:
            return  # it has come back in the meantime
        self._released.pop(address, None)
        try:
            kernel.remove_from_loopback(address)
        except OSError as problem:
            log.warning("vip_not_removed", address=str(address), error=problem)

    def begin_draining(self) -> None:
        """Give running requests more time, because the speaker stops and the application does not."""
        self._stopping = True

    async def remove_all(self) -> None:
        """Remove all VIPs, after the time for running requests."""
        if self._released:
            await trio.sleep_until(max(self._released.values()))
        for address in (*self._released, *self._owned):
            self._owned.discard(address)
            await self.remove(address)

    def _silence_arp(self) -> None:
        """Keep the kernel from replying for the VIPs, also on new interfaces and after `sysctl --system`."""
        if self._has_ipv4 and (changed := kernel.silence_arp()):
            log.debug("arp_sysctls_set", interfaces=changed)

    def _forward(self, address: Address, interface: str, old_owner: Address) -> None:
        try:
            forwarding = old_connections.forward(interface, address, old_owner)
        except OSError as problem:
            log.info("old_connections_not_forwarded", address=str(address), error=problem)
        else:
            log.info("old_connections_forwarded", address=str(address), to=str(old_owner))
            # Stop a little before the old owner's `DRAIN_TIME` ends, after which it would not accept the
            # packets.
            self._forwarding[address] = trio.current_time() + DRAIN_TIME - LINGER, forwarding

    @staticmethod
    def _add_or_extend(address: Address) -> None:
        """Add the address to `lo`, or extend its lifetime."""
        try:
            kernel.add_to_loopback(address)
        except OSError as problem:
            log.error("vip_not_accepted", address=str(address), error=problem)
