"""Runs mosquitto's programs, and turns their debug output into the line protocol."""

import re
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from protocol import report, say


@contextmanager
def running(command: list[str], on_line: Callable[[str], None]) -> Iterator[subprocess.Popen]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    process = subprocess.Popen(["stdbuf", "-oL", *command], text=True, bufsize=1, **pipes)

    def follow() -> None:
        for line in process.stdout:
            on_line(line.strip())
        print(f"{command[0]} ended with status {process.wait()}", file=sys.stderr)

    threading.Thread(target=follow, daemon=True).start()
    try:
        yield process
    finally:
        process.kill()


def report_answer(line: str, payload_of: Callable[[int], str | None]) -> None:
    """Says what the line tells of a packet from the broker, if anything. `payload_of` is given a packet id."""
    if answer := re.search(r"[Rr]eceived PUB(?:ACK|COMP) .*Mid: (\d+), RC:(\d+)", line):
        if payload := payload_of(int(answer[1])):
            report(payload, int(answer[2]))
    elif re.search("[Rr]eceived CONNACK", line):
        say("connected")
    elif re.search("[Rr]eceived SUBACK", line):
        say("subscribed")


def report_message(line: str) -> None:
    """Of what mosquitto_sub prints, only payloads are bare numbers."""
    if line.isdigit():
        say(f"got {line}")
