"""Writes log lines to a pipe, a socket or a file, without waiting for the reader."""

from __future__ import annotations

import os
import select
import socket
import stat


class NonBlockingSink:
    """Writes a line if this is possible without waiting. Otherwise drops the line and counts it.

    O_NONBLOCK on stdout would also change the parent's and children's stdout, because they share it. So a
    pipe is opened a second time, and a socket gets the flag with each write.
    """

    def __init__(self, fd: int) -> None:
        self.dropped = 0
        """Number of lines that were lost."""
        self._fd = fd
        self._own = False
        """True if `_fd` was opened here, and so must be closed."""
        self._socket: socket.socket | None = None
        self._rest = b""
        """The end of a line that was written only in part.  It goes out before the next line."""
        self._poll_first = False
        kind = os.fstat(fd).st_mode
        if stat.S_ISFIFO(kind) or os.isatty(fd):
            try:
                self._fd = os.open(
                    f"/proc/self/fd/{fd}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
                )
                self._own = True
            except OSError:
                # There is no /proc, or the pipe belongs to another user. Then check before each line if the
                # pipe is writable. If it is, it has room for a whole line (pipe(7), PIPE_BUF).
                self._poll_first = True
        elif stat.S_ISSOCK(kind):
            self._socket = socket.socket(fileno=os.dup(fd))

    def write(self, line: bytes) -> None:
        try:
            if self._rest:  # the end of a line that was sent only in part
                self._rest = self._rest[self._put(self._rest) :]
            if self._rest:
                raise BlockingIOError
            self._rest = line[self._put(line) :]
        except OSError:
            self.dropped += 1

    def close(self) -> None:
        """Close the sink. The file descriptor that was passed to it stays open."""
        if self._own:
            os.close(self._fd)
        if self._socket is not None:
            self._socket.close()

    def _put(self, data: bytes) -> int:
        """Write without waiting.  Return the number of written bytes, or raise BlockingIOError."""
        if self._socket is not None:
            return self._socket.send(data, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
        if self._poll_first:
            poll = select.poll()
            poll.register(self._fd, select.POLLOUT)
            if not poll.poll(0):
                raise BlockingIOError
        return os.write(self._fd, data)
