"""A client library: how its adapter is installed and started."""

import functools
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from .faults import Fault, Need, Quirk

SUITE = Path(__file__).resolve().parent.parent
QOS_LEVELS = (1, 2)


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
    scheme: str = "tcp"
    quirks: tuple[Quirk, ...] = ()
    needs: tuple[Need, ...] = ()
    attempts: int = 2
    """More for a client that now and then fails by itself."""


@dataclass(frozen=True)
class Case:
    """A client with one version of MQTT and one QoS."""

    client: Client
    version: str
    qos: int

    def __str__(self) -> str:
        return f"{self.client.name}, MQTT {self.version}, QoS {self.qos}"

    def command(self, role: str, url: str) -> list[str]:
        adapter = [word.replace("{kit}", install(self.client.kit)) for word in self.client.command]
        return [*adapter, role, url, self.version, str(self.qos)]

    def settings(self) -> list[str]:
        return [need.setting for need in self.client.needs if self.version == need.version and self.qos in need.qos]

    def tolerated(self, check: str) -> set[Fault]:
        return {
            quirk.fault
            for quirk in self.client.quirks
            if check in quirk.checks and self.version in quirk.versions and self.qos in quirk.qos
        }
