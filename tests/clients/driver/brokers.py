"""The brokers that clients are run against, on ports that stay theirs from one start to the next."""

import getpass
import json
import re
import signal
import socket
from abc import ABC, abstractmethod
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from .client import Case
from .faults import CheckError
from .process import Process

HOST = "127.0.0.1"
API_TIMEOUT_S = 45
# What each name adds to mosquitto's configuration.
MOSQUITTOS = {"mosquitto": "", "mosquitto-unbounded": "max_queued_messages 0\nmax_inflight_messages 0"}


def reserve_port() -> socket.socket:
    """Bound, but not listening: a broker can listen there, and the system gives the port to nobody else."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind((HOST, 0))
    return reservation


class Broker(Process, ABC):
    READY_LINE: str
    KILL_SIGNAL: signal.Signals

    def __init__(self, program: str, directory: Path, case: Case):
        super().__init__("broker", directory)
        self.program = program
        self.scheme = case.client.scheme
        self.settings = "\n".join(case.settings())
        self.is_ready = False
        self._reservation = reserve_port()
        self.port = self._reservation.getsockname()[1]
        self.url = f"{self.scheme}://{HOST}:{self.port}"

    @abstractmethod
    def configure(self) -> list[str]:
        """Writes the configuration, and returns the command that reads it."""

    async def start(self) -> None:
        self.is_ready = False
        await self.spawn(self.configure())

    async def kill(self) -> None:
        await self.end(self.KILL_SIGNAL)

    async def close(self) -> None:
        await self.end()
        self._reservation.close()

    def on_line(self, line: str) -> None:
        if re.search(self.READY_LINE, line):
            self.is_ready = True
        super().on_line(line)


class Bifro(Broker):
    READY_LINE = r"\bready\b"
    KILL_SIGNAL = signal.SIGKILL

    def __init__(self, program: str, directory: Path, case: Case) -> None:
        super().__init__(program, directory, case)
        self._admin_reservation = reserve_port()
        self._admin_port = self._admin_reservation.getsockname()[1]

    async def close(self) -> None:
        await super().close()
        self._admin_reservation.close()

    def call(self, method: str, path: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        """A request to the management API."""
        with closing(HTTPConnection(HOST, self._admin_port, timeout=API_TIMEOUT_S)) as api:
            try:
                api.request(method, f"/api/v1/{path}", body and json.dumps(body), {"Content-Type": "application/json"})
                response = api.getresponse()
                answer = response.read()
            except OSError as error:
                raise CheckError(f"{method} {path}: {error}") from error
        if response.status >= 300:
            raise CheckError(f"{method} {path}: {response.status} {answer.decode()}")
        return json.loads(answer or "{}")

    def configure(self) -> list[str]:
        (self.directory / "node.toml").write_text(f"""
[node]
cores = 2
pin = false
[admin]
bind = "{HOST}:{self._admin_port}"
[[listener]]
protocol = "{self.scheme}"
bind = "{HOST}:{self.port}"
auth = ["anonymous"]
[tenant_defaults]
{self.settings}
""")
        return [self.program, "--config", "node.toml"]


class Mosquitto(Broker):
    READY_LINE = r" running$"
    # It saves its sessions only now and then, and when it is ended in order.
    KILL_SIGNAL = signal.SIGTERM

    def configure(self) -> list[str]:
        (self.directory / "mosquitto.conf").write_text(f"""
user {getpass.getuser()}
allow_anonymous true
persistence true
{MOSQUITTOS[self.program]}
# It does not start with WebSocket alone.
listener 0 unused.sock
listener {self.port} {HOST}
socket_domain ipv4
protocol {"websockets" if self.scheme == "ws" else "mqtt"}
""")
        return ["mosquitto", "-c", "mosquitto.conf"]


def make_broker(program: str, directory: Path, case: Case) -> Broker:
    """`program` is one of MOSQUITTOS, or the absolute path of a bifro-uring."""
    kind = Mosquitto if program in MOSQUITTOS else Bifro
    return kind(program, directory, case)
