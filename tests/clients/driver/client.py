"""A client library: how its adapter is installed and started."""

import functools
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from .faults import Fault, Need, Quirk

SUITE = Path(__file__).resolve().parent.parent
PAGE = SUITE.parent.parent / "docs/clients.md"
QOS_LEVELS = (1, 2)
TOPIC = "numbers"


@functools.cache
def install(kit: str) -> str:
    """The directory of a kit of install.sh."""
    installer = subprocess.run([SUITE / "install.sh", kit], stdout=subprocess.PIPE, text=True, check=False)
    if installer.returncode != 0:
        sys.exit(f"cannot install {kit}: see above")
    return installer.stdout.strip()


@dataclass(frozen=True)
class Client:
    name: str
    title: str
    kit: str
    command: tuple[str, ...]
    """Starts the adapter; `{kit}` stands for the kit's directory."""
    versions: tuple[str, ...] = ("3.1.1", "5")
    qos_levels: tuple[int, ...] = QOS_LEVELS
    scheme: str = "tcp"
    quirks: tuple[Quirk, ...] = ()
    needs: tuple[Need, ...] = ()
    jobs_per_worker: int | None = None
    attempts: int = 2
    """More for a client that now and then fails by itself."""
    stop_signal: signal.Signals = signal.SIGKILL
    """Ends the subscriber in the check `session`."""
    publisher: Client | None = None
    """Publishes for a client that only subscribes."""


@dataclass(frozen=True)
class Case:
    """A client with one version of MQTT and one QoS."""

    client: Client
    version: str
    qos: int

    def __str__(self) -> str:
        return f"{self.client.name}, MQTT {self.version}, QoS {self.qos}"

    def command(self, role: str, url: str, topic_filter: str) -> list[str]:
        client = (self.client.publisher or self.client) if role == "publisher" else self.client
        adapter = [word.replace("{kit}", install(client.kit)) for word in client.command]
        return [*adapter, role, url, self.version, str(self.qos), topic_filter]

    def settings(self) -> list[str]:
        return [need.setting for need in self.client.needs if self.version == need.version and self.qos in need.qos]

    def tolerated(self, check: str) -> set[Fault]:
        return {
            quirk.fault
            for quirk in self.client.quirks
            if check in quirk.checks and self.version in quirk.versions and self.qos in quirk.qos
        }


def cases_of(client: Client, version: str) -> list[Case]:
    return [Case(client, version, qos) for qos in client.qos_levels]
