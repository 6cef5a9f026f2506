"""A control plane for tests of the data plane.

    python fake_controlplane.py STATE REPORTS

It sends the desired state in the file STATE after each change of the file, and appends each message of the
data plane to the file REPORTS as one line of JSON.

STATE is JSON: {"generation": 1, "vips": [{...}], "seeds": [...]}.  An additional field "misbehave" makes the
control plane send "garbage", send a "flood" of messages, or stop reading ("deaf").
"""

from __future__ import annotations

import os
import socket
import sys
import threading
import time
from pathlib import Path

import msgspec

from speaker.ipc.messages import (
    HEADER,
    ConnectionRules,
    DesiredState,
    Seeds,
    Vip,
    decode,
    encode,
    frame_length,
)


class Wanted(msgspec.Struct):
    generation: int
    vips: tuple[Vip, ...] = ()
    seeds: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()
    misbehave: str = ""


PERSISTENCE = ConnectionRules(ready=True, keeps=True, spreads=False)
"""As by default.  Otherwise each takeover would wait out the hiccup time."""
DEAF = threading.Event()


def misbehave(sock: socket.socket, how: str, state: DesiredState) -> None:
    if how == "garbage":
        sock.sendall(b"\0\0\0\5hello")
    elif how == "flood":
        frame = encode(state)
        while True:
            sock.sendall(frame)
    elif how == "deaf":
        DEAF.set()


def listen(sock: socket.socket, reports: Path) -> None:
    with sock.makefile("rb") as stream, reports.open("ab", buffering=0) as out:
        while header := stream.read(HEADER):
            while DEAF.is_set():
                time.sleep(3600)
            message = decode(stream.read(frame_length(header)))
            out.write(msgspec.json.encode(message) + b"\n")
    os._exit(0)


def main() -> None:
    wanted, reports = Path(sys.argv[1]), Path(sys.argv[2])
    sock = socket.socket(fileno=int(os.environ["CRIER_DATAPLANE_FD"]))
    threading.Thread(target=listen, args=(sock, reports), daemon=True).start()
    applied: bytes | None = None
    while True:
        text = wanted.read_bytes() if wanted.exists() else b""
        if text and text != applied:
            commands = msgspec.json.decode(text, type=Wanted)
            state = DesiredState(commands.generation, commands.vips, leaving=commands.leaving)
            sock.sendall(encode(PERSISTENCE) + encode(Seeds(commands.seeds)) + encode(state))
            applied = text
            misbehave(sock, commands.misbehave, state)
        time.sleep(0.02)


if __name__ == "__main__":
    main()
