"""A broker with a publisher and subscribers of one library, and waiting for them."""

import asyncio
import tempfile
from collections.abc import Callable
from pathlib import Path

from .brokers import make_broker
from .client import Case
from .faults import CheckError
from .peer import Peer

# Above the longest pause of a client between two attempts to connect: 30 s, of mosquitto's bridge.
PATIENCE_S = 45
POLL_S = 0.01
# The checks cause three. The rest is for a machine that stands still beyond somebody's deadline.
CONNECTIONS_MAX = 5
# With QoS 1 a lost connection lets the publisher repeat a message, and the broker each of the two.
COPIES_MAX = 4


class Stand:
    def __init__(self, case: Case, program: str, parent: str | None = None):
        self.case = case
        self._directory = tempfile.TemporaryDirectory(prefix="bifro-clients-", dir=parent)
        directory = Path(self._directory.name)
        self.broker = make_broker(program, directory, case)
        self.publisher = Peer("publisher", directory)
        self.subscriber = Peer("subscriber", directory)
        self.peers = [self.publisher, self.subscriber]
        self._published = 0

    async def __aenter__(self) -> Stand:
        return self

    async def __aexit__(self, *_error) -> None:
        await asyncio.gather(*(peer.end() for peer in self.peers), self.broker.close())
        self._directory.cleanup()

    async def start_broker(self) -> None:
        await self.broker.start()
        await self.expect("the broker is ready", lambda: self.broker.is_ready)

    async def start_peer(self, peer: Peer) -> None:
        await peer.spawn(self.case.command(peer.name, self.broker.url, peer.filter))

    async def add_subscribers(self, roles: list[str], topic_filter: str) -> list[Peer]:
        added = [Peer(role, Path(self._directory.name), topic_filter) for role in roles]
        self.peers += added
        for peer in added:
            await self.start_peer(peer)
        await self.expect(f"{topic_filter} gets SUBACK", lambda: all(peer.is_subscribed for peer in added))
        return added

    def publish(self, count: int) -> set[int]:
        """Hands the publisher numbers that it has not had before, all at once."""
        numbers = range(self._published, self._published + count)
        self._published += count
        self.publisher.publish(numbers)
        return set(numbers)

    async def wait(self, condition: Callable[[], bool], patience_s: float = PATIENCE_S) -> bool:
        """Waits as long as there is progress, however slow. Counts turns, so a machine that stands still costs one."""
        seen, idle_turns = None, 0
        while not condition():
            self.check_health()
            progress = [peer.progress for peer in self.peers]
            seen, idle_turns = progress, idle_turns + 1 if progress == seen else 0
            if idle_turns * POLL_S > patience_s:
                return False
            await asyncio.sleep(POLL_S)
        return True

    async def expect(self, what: str, condition: Callable[[], bool]) -> None:
        if not await self.wait(condition):
            raise CheckError(f"nothing moves; expected that {what}")

    def check_health(self) -> None:
        for process in (self.broker, *self.peers):
            if process.has_died:
                raise CheckError(f"the {process.name} has ended")
        for peer in self.peers:
            if peer.connections > CONNECTIONS_MAX:
                raise CheckError(f"loop: the {peer.name} connects again and again")
            if peer.copies_max > COPIES_MAX:
                raise CheckError(f"loop: a message has arrived {peer.copies_max} times")

    def evidence(self) -> list[str]:
        lines = [f"{process.name}> {line}" for process in (self.broker, *self.peers) for line in process.last_lines]
        return [*map(str, self.peers), *lines]
