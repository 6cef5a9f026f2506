"""Tests that wrong arguments are refused in the call that has them, with the remedy.

`with_drivers` runs a test of a gossip member with trio, with asyncio, and with a `BlockingMember`.
`config(name)` has settings for a free port on loopback.  A `Delegate` has the application's hooks, and
`SafeDelegate` checks what they return.
"""

import inspect
import re
from collections.abc import Callable, Collection
from typing import Any

import pytest

from memberlist import (
    Config,
    Delegate,
    JoinError,
    Keyring,
    MemberlistError,
    Node,
    UsageError,
    metallb_key,
)
from memberlist.broadcasts import Broadcasts
from memberlist.delegate import SafeDelegate
from memberlist.driver.addresses import parse_join
from memberlist.events import State
from tests.memberlist.drivers import open_member, with_drivers
from tests.memberlist.local_members import config, member_names

KEY = b"k" * 16


@pytest.mark.parametrize(
    ("mistake", "why"),
    [
        (lambda: Config.lan(keyring=[KEY]), "keyring: list is no Keyring; write Keyring([key])"),
        (lambda: Config.lan(ping_hosts=True), "ping_hosts: has no effect without watch=True"),
        (lambda: Config.lan(advertise=("0.0.0.0", 7946)), "that other members can reach"),
        (lambda: Keyring(KEY), "write Keyring([key])"),
        (lambda: Keyring(KEY.hex()), "write Keyring([key])"),
        (lambda: Keyring([]), "nothing would be encrypted"),
        (lambda: Keyring([KEY]).replace([]), "nothing would be encrypted"),
        (lambda: Keyring([KEY.hex()]), "str instead of bytes; bytes.fromhex()"),
        (lambda: Keyring([KEY]).use(KEY.hex()), "str instead of bytes"),
        (lambda: Keyring([KEY]).remove(KEY.hex()), "str instead of bytes"),
        (lambda: Keyring.metallb(None), "secret: NoneType instead of bytes"),
        (lambda: Keyring.metallb(""), "secret: str instead of bytes"),
        (lambda: metallb_key("secret"), "secret: str instead of bytes"),
        (lambda: Broadcasts().queue("a", "text"), "message: str instead of bytes"),
    ],
)
def test_a_wrong_setting_or_key_is_refused(mistake: Callable[[], object], why: str) -> None:
    with pytest.raises(MemberlistError, match=re.escape(why)) as caught:
        mistake()
    assert "kkk" not in str(caught.value)  # a part of `KEY`
    assert KEY.hex() not in str(caught.value), "keys do not belong into logs"


async def async_function(*_: object) -> None:
    """Do nothing, because nothing awaits this function."""


CALLS = [  # a method of the member, its arguments, and a part of the error
    ("join", ("10.0.0.2",), "write ['10.0.0.2']"),
    ("join", (None,), "addresses: None is not a list"),
    ("join", (("10.0.0.2", 7946),), "7946 is not an address such as"),  # the pair is taken for the list
    ("join", ([("10.0.0.2", None)],), "('10.0.0.2', None) is not an address such as"),
    ("keep_joined", ("10.0.0.2",), "write ['10.0.0.2']"),
    ("keep_joined", ([b"10.0.0.2"],), "is not an address such as"),
    ("leave", ("1s",), "timeout: '1s' is not a number of seconds"),
    ("update", (True,), "timeout: True is not a number of seconds"),
    ("ping", ("a", "1s"), "timeout: '1s' is not a number of seconds"),
    ("ping", (7,), "name: 7 is not a text"),
    ("send", ("a", "text"), "payload: str instead of bytes"),
    ("send_reliable", ("a", "text"), "payload: str instead of bytes"),
    ("observe", (None,), "callback: None cannot be called"),
    ("observe", (async_function,), "callback: an async function would never run"),
    ("events", (0,), "capacity: 0 is not a whole number from 1 on"),
]


@with_drivers()
async def test_a_wrong_argument_is_refused_and_changes_nothing() -> None:
    async with open_member(config("a")) as a:

        async def call(method: str, arguments: tuple[Any, ...]) -> None:
            result = getattr(a, method)(*arguments)
            if inspect.isawaitable(result):
                await result
            else:
                next(iter(result))  # `BlockingMember.events` is a generator

        for method, arguments, why in CALLS:
            with pytest.raises(UsageError, match=re.escape(why)):
                await call(method, arguments)
        assert member_names(a) == ["a"], "it has not left"


@with_drivers()
async def test_a_member_whose_block_has_ended_refuses_calls() -> None:
    async with open_member(config("a")) as a:
        pass
    assert member_names(a) == ["a"]  # after the `async with` block, the list of members stays readable
    with pytest.raises(MemberlistError, match="the block of this member has ended"):
        a.send("a", b"")
    with pytest.raises(MemberlistError, match="the block of this member has ended"):
        await a.leave()


@pytest.mark.parametrize(
    "host", ["1", "10.1", "10.0.0.256", "010.0.0.2", "0x0a000002", "node.5", "a,b", " a"]
)
def test_what_is_no_host_is_refused(host: str) -> None:
    """The resolver would take "1" for 0.0.0.1, and "10.1" for 10.0.0.1."""
    with pytest.raises(JoinError, match=re.escape(f"{host!r} is no ")):
        parse_join(host, 7946)
    assert parse_join("node-5.example.", 7946) == ("node-5.example.", 7946)


@with_drivers()
async def test_a_delegate_that_would_not_be_called_is_refused() -> None:
    class Async(Delegate):
        notify_message = async_function  # type: ignore[assignment]

    class Text(Delegate):
        def node_meta(self, limit: int) -> bytes:
            return "text"  # type: ignore[return-value]

    for delegate, why in (
        (Text, "Text'> needs parentheses: an object of this class is wanted"),
        (Async(), "delegate: notify_message: an async function would never run"),
        (Text(), "node_meta: str instead of bytes"),
    ):
        with pytest.raises(UsageError, match=re.escape(why)):
            async with open_member(config("a"), delegate=delegate):
                raise AssertionError


def test_a_hook_may_refuse_with_a_bool_but_not_return_a_text_for_a_list(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """`refuse_alive` should return None to accept a member, or a reason.  False accepts, True refuses."""

    class Gate(Delegate):
        def refuse_alive(self, node: Node) -> str | None:
            return node.name == "b"  # type: ignore[return-value]

        def inform_first(self, name: str) -> Collection[str]:
            return "n1"  # a collection of two letters

    gate, node = SafeDelegate(Gate()), Node("a", "10.0.0.1", 7946, State.ALIVE, True, 1, None, 0.0)
    assert gate.refuse_alive is not None
    assert gate.refuse_alive(node) is None  # of a `Node`, only the name, its first field, matters here
    assert gate.refuse_alive(Node("b", "10.0.0.1", 7946, State.ALIVE, True, 1, None, 0.0)) == "True"
    # This hook must return names of members.  A single text is logged as an error, and counts as none.
    assert gate.inform_first("a") == ()
    assert "delegate_failed" in caplog.messages
