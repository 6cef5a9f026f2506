"""The control plane's connection to the data plane.

The *desired state* is the list of VIPs and BFD sessions that the data plane must serve.
"""

from __future__ import annotations

import socket

import trio

from crier.ops import logs
from speaker.ipc import messages
from speaker.ipc.frames import FrameReader
from speaker.ipc.messages import (
    ControlPlaneMessage,
    DataPlaneMessage,
    DesiredState,
    Hello,
    MessageError,
    PingMember,
    SendToPeer,
)
from speaker.ipc.state_changes import shorten_to_changes

log = logs.get(__name__)


class DataPlaneGone(Exception):
    """Raised if the data plane has closed the connection.  Then the control plane must exit."""


class DataPlaneConnection:
    """Receives the data plane's reports, and sends it the newest desired state.

    A new message replaces a waiting one of the same type, so no queue grows if the data plane is slow.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._frames = FrameReader(stream)
        self._waiting: dict[type[ControlPlaneMessage] | PingMember | SendToPeer, ControlPlaneMessage] = {}
        """The messages to send, by their type.  One for a peer is its own key, so that it replaces none."""
        self._news = trio.Event()
        self._sent_state: DesiredState | None = None
        """The last desired state that was sent.  The next one may be sent as its changes from this one."""

    @classmethod
    def inherit(cls, fd: int) -> DataPlaneConnection:
        """Connect over the socket `fd` that the data plane has opened.  Raises OSError if it is not open."""
        sock = socket.socket(fileno=fd)
        sock.set_inheritable(False)
        return cls(trio.SocketStream(trio.socket.from_stdlib_socket(sock)))

    async def hello(self) -> Hello:
        """Wait for the first message, and check its version.

        Raises DataPlaneGone if the connection is closed, and MessageError if the message is invalid.
        """
        message = await self.receive()
        if not isinstance(message, Hello):
            raise MessageError(f"the first message is {type(message).__name__}, not Hello")
        if message.protocol != messages.PROTOCOL:
            raise MessageError(
                f"the data plane speaks protocol {message.protocol}, this control plane {messages.PROTOCOL}"
            )
        return message

    async def receive(self) -> DataPlaneMessage:
        """Wait for the next message.

        Raises DataPlaneGone if the connection is closed, and MessageError if the message is invalid.
        """
        body = await self._frames.read()
        if body is None:
            raise DataPlaneGone
        message = messages.decode(body)
        if isinstance(message, ControlPlaneMessage):
            raise MessageError(f"{type(message).__name__} from the data plane")
        return message

    def send(self, message: ControlPlaneMessage) -> None:
        """Queue a message for sending, and drop a waiting one that it outdates.  Does not wait."""
        kind = message if isinstance(message, PingMember | SendToPeer) else type(message)
        self._waiting.pop(kind, None)  # the messages are sent in the order of these calls
        self._waiting[kind] = message
        self._news.set()

    async def send_waiting(self) -> None:
        """Send the queued messages until cancelled.  Raises DataPlaneGone if the connection is closed.

        If a message is too long, the data plane keeps the last desired state.
        """
        while True:
            await self._news.wait()
            self._news = trio.Event()
            while self._waiting:
                kind = next(iter(self._waiting))
                message = self._waiting.pop(kind)
                try:
                    await self._stream.send_all(self._encode(message))
                except MessageError as problem:
                    log.error("message_not_sent", message=type(message).__name__, why=str(problem))
                    continue
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    raise DataPlaneGone from None

    def _encode(self, message: ControlPlaneMessage) -> bytes:
        """Encode the next message.  Of a long desired state, encode only what the data plane lacks."""
        if not isinstance(message, DesiredState):
            return messages.encode(message)
        frame = messages.encode(shorten_to_changes(self._sent_state, message))
        self._sent_state = message
        return frame
