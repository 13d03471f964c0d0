"""Measures a flood of QoS 1 to a connected subscriber, with several brokers in turn."""

import statistics
import sys
import time
from dataclasses import dataclass

from .checks import connect
from .client import Case
from .faults import CheckError
from .stand import Stand
from .table import head, row

# Below 65,536: clients give a packet id to all that they hold.
MESSAGES = 10_000
ROUNDS = 3
# Longer than Node-RED takes to connect again.
PATIENCE_S = 6
# The rate omits the last messages: Telegraf holds an incomplete batch until its timer fires.
TIMED_SHARE = 0.9


@dataclass(frozen=True)
class Measurement:
    acknowledged: int
    delivered: int
    """Of those that are acknowledged."""
    per_second: float


async def measure(case: Case, broker: str) -> Measurement:
    async with Stand(case, broker) as stand:
        await connect(stand, set())
        acked, got = stand.publisher.acked, stand.subscriber.got
        begin = time.monotonic()
        stand.publish(MESSAGES)
        try:
            await stand.wait(lambda: len(acked) == len(got) == MESSAGES, PATIENCE_S)
        except CheckError as error:
            print(f"{case}, {broker}: {error}", file=sys.stderr)
        delivered = len(acked & got.keys())
        timed = int(delivered * TIMED_SHARE)
        per_second = timed / (stand.subscriber.got_at[timed - 1] - begin) if timed else 0
        return Measurement(len(acked), delivered, per_second)


def cell(rounds: tuple[Measurement, ...]) -> str:
    worst = min(rounds, key=lambda measurement: measurement.delivered)
    rate = statistics.median(measurement.per_second for measurement in rounds)
    return f"{worst.delivered:,} of {worst.acknowledged:,}; {round(rate, -2):,.0f}/s"


async def print_figures(cases: list[Case], brokers: list[str]) -> None:
    print(f"{MESSAGES:,} messages: delivered of acknowledged in the worst of {ROUNDS} rounds; median rate\n")
    print(*head(["client", "MQTT", *brokers]), sep="\n")
    for case in cases:
        rounds = [[await measure(case, broker) for broker in brokers] for _ in range(ROUNDS)]
        print(row([case.client.title, case.version, *map(cell, zip(*rounds, strict=True))]))
