"""Plays random MQTT scripts against mosquitto and this broker. The exit code is 1 if an outcome is wrong."""

import argparse
import asyncio
import itertools
import os
import secrets
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from .brokers import LARGE_SETUPS, MOSQUITTO, SETUPS, BrokerError, Brokers
from .generator import generate
from .model import Model
from .player import Target
from .report import PATIENCE_S, report
from .trial import Trial, try_again, try_mosquitto

# Scripts leave sessions and retained messages behind, so the brokers are replaced after this time.
BROKER_LIFE_S = 300
# Scripts that run at the same time. Those that have been waiting for STUCK_S make room for others.
AT_ONCE = 4
STUCK_S = 0.5
WAITING_MAX = 64
# The pause between two changes of leader.
MOVE_PAUSE_S = 0.1


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/differential.sh", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="how long scripts are played (default: 60)")
    seeds = parser.add_mutually_exclusive_group()
    seeds.add_argument("--first-seed", type=int, help="the seed of the first script (default: a random one)")
    seeds.add_argument("--seed", type=int, help="play only this script, until it fails or the time is over")
    names = [*SETUPS, "mosquitto"]
    setups_help = "default: all but those with 16 shards; mosquitto always runs"
    parser.add_argument("--setups", nargs="+", choices=[*names, *LARGE_SETUPS], default=names, help=setups_help)
    parser.add_argument("--shrink-seconds", type=float, default=20, help="for each fault; 0 = do not (default: 20)")
    parser.add_argument(
        "--rules", nargs="+", metavar="RULE", help="shrink and print only these; the others are counted"
    )
    return parser.parse_args()


class _Search:
    def __init__(self, arguments: argparse.Namespace, seeds: Iterator[int]) -> None:
        self.scripts = 0
        self.moves = 0
        self.counts: Counter[tuple[str, str]] = Counter()
        self._arguments = arguments
        self._seeds = seeds
        self._examples: dict[tuple[str, str], tuple[int, Trial]] = {}
        self._reported: set[str] = set()

    def is_over(self) -> bool:
        return self._arguments.seed is not None and bool(self.counts)

    async def run(self, brokers: Brokers, seconds: float) -> None:
        mosquitto = brokers.start_mosquitto()
        program = Path(os.environ["BIFRO_BINARIES"]).resolve() / "bifro-uring"
        names = [name for name in SETUPS | LARGE_SETUPS if name in self._arguments.setups]
        targets = [brokers.start_ours(program, name) for name in names]
        deadline = time.monotonic() + seconds
        running: set[asyncio.Task[None]] = set()

        async def keep_playing(group: asyncio.TaskGroup) -> None:
            while time.monotonic() < deadline and not self.is_over():
                task = group.create_task(self._try(next(self._seeds), mosquitto, targets))
                running.add(task)
                task.add_done_callback(running.discard)
                await asyncio.wait([task], timeout=STUCK_S if len(running) < WAITING_MAX else None)

        async def keep_moving() -> None:
            while time.monotonic() < deadline and not self.is_over():
                self.moves += await asyncio.to_thread(brokers.move_a_leader)
                await asyncio.sleep(MOVE_PAUSE_S)

        async with asyncio.TaskGroup() as group:
            group.create_task(keep_moving())
            for _ in range(AT_ONCE):
                group.create_task(keep_playing(group))
        brokers.check()
        # Reports play more scripts. They are long, and CI may show only the end of the output.
        notes = brokers.disturbances()
        await self._report(mosquitto)
        for line in notes:
            print(f"note: {line}")
        brokers.check()

    async def _try(self, seed: int, mosquitto: Target, targets: list[Target]) -> None:
        reference = await try_mosquitto(Model(generate(seed)), mosquitto, PATIENCE_S)
        trials = await asyncio.gather(*(try_again(reference, target, PATIENCE_S) for target in targets))
        self.scripts += 1
        for trial in (reference, *trials):
            for rule in {finding.rule for finding in trial.findings}:
                key = (rule, trial.target.name)
                self.counts[key] += 1
                if key not in self._examples or _size(trial) < _size(self._examples[key][1]):
                    self._examples[key] = (seed, trial)

    async def _report(self, mosquitto: Target) -> None:
        """One report for each rule, from the setup on which it has failed most often."""
        for key, _ in self.counts.most_common():
            rule, wanted = key[0], self._arguments.rules
            if key in self._examples and rule not in self._reported and (not wanted or rule in wanted):
                self._reported.add(rule)
                print(await report(*self._examples[key], rule, mosquitto, self._arguments.shrink_seconds))
        self._examples.clear()


def _size(trial: Trial) -> int:
    return len(trial.model.script) + len(trial.model.sendings)


def main() -> int:
    arguments = _arguments()
    if not MOSQUITTO.exists():
        sys.exit(f"{MOSQUITTO} is missing: apt-get install mosquitto")
    # So that the brokers are ended then, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    first = next(seed for seed in (arguments.seed, arguments.first_seed, secrets.randbelow(10**9)) if seed is not None)
    search = _Search(arguments, itertools.count(first) if arguments.seed is None else itertools.repeat(first))
    print(f"first seed {first}, {arguments.seconds:g} s, setups: {' '.join(arguments.setups)}\n")
    left = arguments.seconds
    while left > 0 and not search.is_over():
        with (
            tempfile.TemporaryDirectory(prefix="bifro-differential-") as directory,
            Brokers(Path(directory)) as brokers,
        ):
            try:
                asyncio.run(search.run(brokers, min(left, BROKER_LIFE_S)))
            except BrokerError as error:
                sys.exit(str(error))
        left -= BROKER_LIFE_S
    for (rule, setup), count in sorted(search.counts.items()):
        print(f"{rule:32} {setup:12} {count:6} of {search.scripts} scripts")
    kinds = len({rule for rule, _ in search.counts})
    print(f"{search.scripts} scripts, {search.moves} changes of leader, {kinds} kinds of fault")
    return 1 if search.counts or not search.scripts else 0


if __name__ == "__main__":
    sys.exit(main())
