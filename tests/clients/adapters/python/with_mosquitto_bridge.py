"""Adapter for mosquitto's bridge: a mosquitto of its own, with one of the tools on its near side."""

import getpass
import re
import subprocess
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from mosquitto_output import report_answer, report_message, running
from protocol import TOPIC, Job, payloads

SOCKET = "near.sock"
NEAR_SIDE = f"""
user {getpass.getuser()}
listener 0 {SOCKET}
allow_anonymous true
max_queued_messages 0
persistence true
log_dest stdout
log_type all
"""


def far_side(job: Job) -> str:
    return f"""
connection far
address {job.host}:{job.port}
remote_clientid {job.role}
bridge_protocol_version {"mqttv50" if job.is_v5 else "mqttv311"}
topic {f"{job.filter} in" if job.subscribes else f"{TOPIC} out"} {job.qos}
"""


class BridgeLog:
    """Follows the log, which has no payloads: the bridge forwards in order, so each new packet id is the next one."""

    def __init__(self, job: Job):
        self.waiting = deque()
        self._sent = {}
        self._bridge_id = f"local.{job.role}"

    def on_line(self, line: str) -> None:
        if self._bridge_id not in line:
            return
        publish = re.search(rf"Sending PUBLISH .* m(\d+), '{TOPIC}'", line)
        if publish and int(publish[1]) not in self._sent:
            self._sent[int(publish[1])] = self.waiting.popleft()
        report_answer(line, self._sent.get)


@contextmanager
def mosquitto(configuration: str, on_line: Callable[[str], None]) -> Iterator[subprocess.Popen]:
    is_ready = threading.Event()

    def watch(line: str) -> None:
        if line.endswith(" running"):
            is_ready.set()
        on_line(line)

    Path("bridge.conf").write_text(configuration)
    with running(["mosquitto", "-c", "bridge.conf"], watch) as process:
        is_ready.wait()
        yield process


def subscribe_in_advance(near: list[str]) -> None:
    """Leaves a session on disk for what the bridge brings before mosquitto_sub can connect."""
    with mosquitto(NEAR_SIDE, lambda _line: None) as process:
        subprocess.run(["mosquitto_sub", "-E", *near], check=True)
        process.terminate()
        process.wait()


def main() -> None:
    job = Job.from_arguments()
    log = BridgeLog(job)
    near = ["--unix", SOCKET, "-c", "-i", "near", "-t", TOPIC, "-q", str(job.qos)]
    if job.subscribes:
        subscribe_in_advance(near)
    program = ["mosquitto_sub"] if job.subscribes else ["mosquitto_pub", "-l"]
    with mosquitto(NEAR_SIDE + far_side(job), log.on_line), running(program + near, report_message) as tool:
        for payload in payloads():
            log.waiting.append(payload)
            tool.stdin.write(f"{payload}\n")


if __name__ == "__main__":
    main()
