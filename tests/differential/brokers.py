"""Starts mosquitto and the setups of this broker on loopback, and ends them."""

import getpass
import json
import os
import secrets
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import TypeVar

from .connection import HOST
from .player import Target

MOSQUITTO = Path("/usr/sbin/mosquitto")
START_TIMEOUT_S = 120
# They count what only a failure or an overloaded machine causes, and what the promises do not cover.
DISTURBANCES = ("bifro_publishes_unled_total", "bifro_transfers_overdue_total", "bifro_order_timeouts_total")

T = TypeVar("T")


@dataclass(frozen=True)
class Setup:
    nodes: int
    shards: int
    ranges: int = 8


SETUPS = {"one-shard": Setup(1, 1), "four-shards": Setup(1, 4), "three-nodes": Setup(3, 2)}
# These run only if they are named, because a small machine needs all its time for them.
LARGE_SETUPS = {"sixteen-shards": Setup(1, 16, ranges=256), "three-by-sixteen": Setup(3, 16, ranges=256)}


class BrokerError(Exception):
    """A broker has not started, has refused a request, or has ended by itself."""


class ConflictError(BrokerError):
    """A request does not fit the current state of the cluster."""


class _Process:
    def __init__(self, command: list[str], directory: Path) -> None:
        self._log = directory / "log"
        # Variables such as BIFRO_NODE__CORES would win over the configuration.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("BIFRO_")}
        with self._log.open("wb") as log:
            self._child = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)

    def lines(self) -> list[str]:
        """The complete lines of its log."""
        return self._log.read_text(errors="replace").split("\n")[:-1]

    def check(self) -> None:
        if self._child.poll() is not None:
            raise self._error(f"has ended with code {self._child.returncode}")

    def wait_for(self, what: str, look: Callable[[], T | None]) -> T:
        deadline = time.monotonic() + START_TIMEOUT_S
        while not (found := look()):
            self.check()
            if time.monotonic() > deadline:
                raise self._error(f"shows no {what} after {START_TIMEOUT_S} s")
            time.sleep(0.05)
        return found

    def close(self) -> None:
        self._child.kill()
        self._child.wait()

    def _error(self, what: str) -> BrokerError:
        return BrokerError("\n".join([f"{self._log.parent.name} {what}. Its log ends with:", *self.lines()[-20:]]))


def _free_udp_ports(count: int) -> int:
    """The first of `count` free ports in a row. A node needs one for itself and one for each shard."""
    for _ in range(100):
        with ExitStack() as sockets:
            first, *others = [sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(count)]
            first.bind((HOST, 0))
            port: int = first.getsockname()[1]
            try:
                for offset, other in enumerate(others, 1):
                    other.bind((HOST, port + offset))
            except OSError, OverflowError:
                continue
            return port
    raise BrokerError(f"there are no {count} free UDP ports in a row")


def _ports(node: _Process) -> dict[str, int] | None:
    """The port of each protocol, once the node is ready."""
    records = [json.loads(line) for line in node.lines() if line.startswith("{")]
    fields = [record.get("fields", record) for record in records]
    if not any("ready" in entry.values() for entry in fields):
        return None
    listeners = (entry for entry in fields if "protocol" in entry and "address" in entry)
    return {entry["protocol"]: int(entry["address"].rpartition(":")[2]) for entry in listeners}


def _request(admin_port: int, path: str, body: dict[str, str] | None = None) -> str:
    """A POST if there is a body, else a GET."""
    with closing(HTTPConnection(HOST, admin_port, timeout=START_TIMEOUT_S)) as connection:
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read().decode()
    if response.status != HTTPStatus.OK:
        kind = ConflictError if response.status == HTTPStatus.CONFLICT else BrokerError
        raise kind(f"{path} has answered {response.status}: {text}")
    return text


def _metric(admin_port: int, name: str) -> float:
    lines = _request(admin_port, "/metrics").splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))


def _leaders(admin_port: int, count: int) -> dict[str, str] | None:
    """The leader of each range of sessions, once all have one."""
    ranges = json.loads(_request(admin_port, "/api/v1/ranges"))["ranges"]
    leaders = {one["range"]: one["leader"] for one in ranges if one["kind"] == "inbox" and one["leader"]}
    return leaders if len(leaders) == count else None


class Brokers(ExitStack):
    """All processes end when the `with` block does."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self._processes: list[_Process] = []
        self._admin_ports: dict[str, list[int]] = {}

    def check(self) -> None:
        for process in self._processes:
            process.check()

    def disturbances(self) -> list[str]:
        """A line for each of those counters that is not zero in a setup."""
        return [
            f"{setup} has counted {name} {count:g} times"
            for setup, ports in self._admin_ports.items()
            for name in DISTURBANCES
            if (count := sum(_metric(port, name) for port in ports))
        ]

    def move_a_leader(self) -> int:
        """Gives a random range of each cluster another leader. Returns the number of moves."""
        clusters = [ports[0] for ports in self._admin_ports.values() if len(ports) > 1]
        for port in clusters:
            ranges = json.loads(_request(port, "/api/v1/ranges"))["ranges"]
            moved = secrets.choice([one for one in ranges if one["kind"] == "inbox" and one["leader"]])
            heir = secrets.choice([voter for voter in moved["voters"] if voter != moved["leader"]])
            try:
                _request(port, "/api/v1/ranges/lead", {"range": moved["range"], "node": heir})
            except ConflictError:
                # The balancer is moving the same range.
                return 0
        return len(clusters)

    def start_mosquitto(self) -> Target:
        # It cannot say which port the system has chosen. A bound socket that does not listen keeps one free for it.
        reservation = self.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((HOST, 0))
        port = reservation.getsockname()[1]
        configuration = f"""
user {getpass.getuser()}
listener {port} {HOST}
allow_anonymous true
connection_messages false
set_tcp_nodelay true
max_inflight_messages 10000
max_queued_messages 10000
"""
        process = self._start("mosquitto", [str(MOSQUITTO), "-c"], configuration)
        process.wait_for("start", lambda: any(line.endswith(" running") for line in process.lines()))
        return Target("mosquitto", (port,), awaits_close=True)

    def start_ours(self, program: Path, name: str) -> Target:
        setup = (SETUPS | LARGE_SETUPS)[name]
        tables = self._cluster_tables(setup) if setup.nodes > 1 else [""]
        configuration = f"""
node = {{ cores = {setup.shards}, pin = false }}
store = {{ ranges = {setup.ranges}, disk_reserve_mib = 0 }}
admin = {{ bind = "{HOST}:0" }}
log = {{ format = "json" }}
listener = [{{ protocol = "tcp", bind = "{HOST}:0" }}]
"""
        command = [str(program), "--config"]
        nodes = [self._start(f"{name}-{n}", command, configuration + table) for n, table in enumerate(tables, 1)]
        ports = [self._await_node(node, setup) for node in nodes]
        self._admin_ports[name] = [of_node["admin"] for of_node in ports]
        if setup.nodes > 1:
            nodes[0].wait_for("leaders", lambda: _leaders(ports[0]["admin"], setup.ranges))
        return Target(name, tuple(of_node["tcp"] for of_node in ports))

    def _cluster_tables(self, setup: Setup) -> list[str]:
        secret = self._directory / "cluster.secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_hex(16))
        width = setup.shards + 1
        first = _free_udp_ports(setup.nodes * width)
        seeds = [f"{HOST}:{first + n * width}" for n in range(setup.nodes)]
        # Slow probes, since a node that is taken for dead may lose messages.
        shared = f'seeds = {json.dumps(seeds)}\nsecret_file = "{secret}"\nprobe_interval_ms = 2000\n'
        return [f'[cluster]\nbind = "{seed}"\n{shared}' for seed in seeds]

    @staticmethod
    def _await_node(node: _Process, setup: Setup) -> dict[str, int]:
        ports = node.wait_for("start", lambda: _ports(node))
        links = 2 * (setup.nodes - 1) * setup.shards
        wanted = {"bifro_links": links, "bifro_nodes_unheard": 0, "bifro_ranges_unled": 0, "bifro_ranges_moving": 0}
        node.wait_for("complete cluster", lambda: all(_metric(ports["admin"], n) == v for n, v in wanted.items()))
        return ports

    def _start(self, name: str, command: list[str], configuration: str) -> _Process:
        directory = self._directory / name
        directory.mkdir()
        (directory / "configuration").write_text(configuration)
        process = self.enter_context(closing(_Process([*command, "configuration"], directory)))
        self._processes.append(process)
        return process
