"""What can go wrong in a check, and what a client is known to get wrong by itself."""

from dataclasses import dataclass
from enum import Enum


class CheckError(Exception):
    """A check has failed."""


class DeliveryError(CheckError):
    """A message was lost or repeated. A second attempt could hide that, so there is none."""


class Fault(Enum):
    """The values are what the table says."""

    UNCONFIRMED = "some publishes fail"
    LOST = "may lose"
    REPEATED = "may repeat"
    UNUSABLE = "no"


@dataclass(frozen=True)
class Quirk:
    """A fault whose cause is in the client. It is tolerated, not demanded: most are a matter of timing."""

    fault: Fault
    note: str
    checks: tuple[str, ...] = ("kill",)
    versions: tuple[str, ...] = ("3.1.1", "5")
    qos: tuple[int, ...] = (1, 2)


@dataclass(frozen=True)
class Need:
    """A line of `[tenant_defaults]` without which a client fails."""

    setting: str
    note: str
    version: str
    qos: tuple[int, ...] = (1, 2)
