"""A child process whose output is followed, and which ends together with its own children."""

import asyncio
import os
import signal
from collections import deque
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE

LINES_KEPT = 6


class Process:
    def __init__(self, name: str, directory: Path):
        self.name = name
        self.directory = directory / name
        self.directory.mkdir()
        self.last_lines = deque(maxlen=LINES_KEPT)
        self._child = None
        self._readers = None

    @property
    def has_died(self) -> bool:
        """Whether it has ended without being told to."""
        return self._child is not None and self._child.returncode is not None

    async def spawn(self, command: list[str]) -> None:
        self._child = await asyncio.create_subprocess_exec(
            *command, cwd=self.directory, stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True
        )
        self._readers = asyncio.gather(self._follow(self._child.stdout), self._follow(self._child.stderr))

    def write(self, text: str) -> None:
        self._child.stdin.write(text.encode())

    async def end(self, how: signal.Signals = signal.SIGKILL) -> None:
        child, self._child = self._child, None
        if child is None:
            return
        with suppress(ProcessLookupError):
            os.killpg(child.pid, how)
        await child.wait()
        await self._readers

    def on_line(self, line: str) -> None:
        self.last_lines.append(line)

    async def _follow(self, stream: asyncio.StreamReader) -> None:
        async for line in stream:
            self.on_line(line.decode(errors="replace").rstrip())
