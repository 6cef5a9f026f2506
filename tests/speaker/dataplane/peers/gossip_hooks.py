"""Stands in for the data plane, whose functions gossip calls."""


class Hooks:
    """Stands in for the speaker.  Gossip calls `reconnecting` before it tries a silent address again."""

    def __init__(self) -> None:
        self.dialled: list[str] = []
        self.states: list[bytes] = []

    def reconnecting(self, address: str) -> None:
        self.dialled.append(address)

    def inform_first(self, name: str) -> tuple[str, ...]:
        return ()

    def failover_time(self, node: object) -> None:
        return None

    def get_state(self, *, join: bool) -> bytes:
        return b"records"

    async def merge_state(self, state: bytes) -> None:
        self.states.append(state)
