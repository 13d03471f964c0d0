"""The adapters' side of the line protocol: see docs/clients.md."""

import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import urlsplit

SESSION_EXPIRY_S = 3600
TOPIC = "numbers"
FIRST_FAILURE_CODE = 0x80
# The answer to a PUBREL that is repeated on a new connection, and no error then: MQTT 5, 3.7.2.1.
PACKET_ID_NOT_FOUND = 0x92


@dataclass(frozen=True)
class Job:
    """What the command line asks for. The role is the client id as well."""

    role: str
    host: str
    port: int
    is_v5: bool
    qos: int
    filter: str

    @classmethod
    def from_arguments(cls) -> Job:
        role, url, version, qos, topic_filter = sys.argv[1:]
        address = urlsplit(url)
        return cls(role, address.hostname, address.port, version == "5", int(qos), topic_filter)

    @property
    def subscribes(self) -> bool:
        return self.role != "publisher"


def say(line: str) -> None:
    """One write, so that the lines of several threads do not mix."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def report(payload: str, code: int) -> None:
    """Tells how a publish has ended, by the reason code of its PUBACK or PUBCOMP."""
    is_taken = code < FIRST_FAILURE_CODE or code == PACKET_ID_NOT_FOUND
    say(f"acked {payload}" if is_taken else f"failed {payload} {code:#x}")


def payloads() -> Iterator[str]:
    return (line.strip() for line in sys.stdin)
