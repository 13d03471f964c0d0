"""The driver's side of the line protocol: a running adapter, and all that it has told."""

import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from .client import TOPIC
from .process import Process


class Peer(Process):
    def __init__(self, role: str, directory: Path, topic_filter: str = TOPIC):
        super().__init__(role, directory)
        self.filter = topic_filter
        self.connections = 0
        self.is_subscribed = False
        self.acked: set[int] = set()
        self.got: Counter[int] = Counter()
        self.copies_max = 0
        self.got_at: list[float] = []

    def __str__(self) -> str:
        return f"{self.name}: {self.connections} connections, {len(self.acked)} acknowledged, {len(self.got)} received"

    @property
    def progress(self) -> int:
        """Grows with what is new, and not with what is repeated."""
        return self.connections + len(self.acked) + len(self.got)

    def publish(self, numbers: Iterable[int]) -> None:
        self.write("".join(f"{number}\n" for number in numbers))

    def on_line(self, line: str) -> None:
        match line.split():
            case ["got", number] if number.isdigit():
                self.got[int(number)] += 1
                self.copies_max = max(self.copies_max, self.got[int(number)])
                self.got_at.append(time.monotonic())
            case ["acked", number] if number.isdigit():
                self.acked.add(int(number))
            case ["connected"]:
                self.connections += 1
            case ["subscribed"]:
                self.is_subscribed = True
            case _:
                super().on_line(line)
