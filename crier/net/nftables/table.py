"""Writes one nftables table into the kernel.  Each write is one transaction with only the differences.

nft(8) first reads the tables of all other programs, which takes long beside a large kube-proxy.  This module
reads none.  Its methods wait for the transactions of other programs, and raise OSError.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from crier.net import netlink
from crier.net.nftables.ruleset import (
    NFGENMSG,
    NFPROTO_INET,
    NFTA_TABLE_HANDLE,
    Element,
    Requests,
    Table,
    decode_keys,
    encode_batch,
)

_SO_SNDBUFFORCE: Final = 32


class KernelTable:
    """One nftables table in the kernel.  It remembers the last write, to send only the differences."""

    def __init__(self, name: str, family: int = NFPROTO_INET) -> None:
        self._requests = Requests(family, name)
        self._written: Table | None = None
        """The content of the last successful write; None if the kernel's content is unknown."""
        self._handle: bytes | None = None
        """The kernel's number for the table.  It changes if another program deletes and creates the table."""
        self._socket: socket.socket | None = None
        """It stays open, because the kernel lets `close` wait for the end of the last transaction."""

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None

    def write(self, table: Table) -> None:
        """Make the kernel's table equal to `table`.  Write all of it if another program has changed it."""
        before, self._written = self._written, None
        handle = self._read_handle()
        is_same_table = handle == self._handle
        # The `skeleton` is what a change cannot alter: the hooks and the types of the sets.
        if before and is_same_table and before.skeleton == table.skeleton and self._has_rules(before):
            with suppress(OSError):  # another program has changed it
                self._commit(self._requests.change(before, table))
                self._written = table
                return
        deletion = b"" if handle is None else self._requests.delete_table()
        self._commit((deletion, *self._requests.create(table)))
        self._written, self._handle = table, self._read_handle()

    def refill(self, name: str, elements: Iterable[Element]) -> None:
        """Flush and fill one set, even in an earlier process's table.  Raises FileNotFoundError."""
        self._commit(self._requests.refill(name, elements))

    def read_keys(self, name: str) -> list[bytes]:
        """Return the keys in one set, even of an earlier process's table.  Raises FileNotFoundError."""
        replies = netlink.dump(self._open(), *self._requests.get_elements(name))
        return [key for reply in replies for key in decode_keys(reply.body)]

    def remove(self) -> None:
        self._written = None
        if self._read_handle() is not None:
            self._commit([self._requests.delete_table()])

    def _read_handle(self) -> bytes | None:
        """Return the number that the kernel has given to the table; None if there is no table."""
        with suppress(FileNotFoundError):
            for reply in self._send(self._requests.get_table()):
                return dict(netlink.attributes(reply, NFGENMSG.size)).get(NFTA_TABLE_HANDLE, b"")
        return None

    def _has_rules(self, table: Table) -> bool:
        """Return False after `nft flush table`."""
        return all(netlink.dump(self._open(), *self._requests.get_rules(chain)) for chain in table.hooks)

    def _open(self) -> socket.socket:
        if self._socket is None:
            self._socket = netlink.open_socket(netlink.NETFILTER)
        return self._socket

    def _commit(self, requests: Iterable[bytes]) -> None:
        if batch := b"".join(requests):
            self._send(encode_batch(batch))

    def _send(self, requests: bytes) -> list[bytes]:
        """Send requests and return the replies.

        The kernel handles the requests during the call, and acknowledges none, so an empty socket means
        success.
        """
        kernel = self._open()
        try:
            if len(requests) > kernel.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 2:
                _enlarge_send_buffer(kernel, len(requests))
            kernel.send(requests)
            replies = list(netlink.messages(kernel.recv(netlink.MAX_DATAGRAM, socket.MSG_DONTWAIT)))
        except BlockingIOError:
            return []
        except OSError:
            self.close()
            raise
        for reply in replies:
            if reply.kind == netlink.ERROR:
                self.close()  # more errors may wait in the socket
                raise netlink.read_error(reply)
        return [reply.body for reply in replies]


def _enlarge_send_buffer(kernel: socket.socket, size: int) -> None:
    try:
        kernel.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, size)
    except PermissionError:  # in a user namespace, `net.core.wmem_max` is the limit
        kernel.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size)
