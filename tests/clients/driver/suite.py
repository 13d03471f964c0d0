"""Runs the checks for many cases, some at a time, and tells how each went."""

import asyncio
import os
import shutil
import time
from dataclasses import dataclass, field

from .brokers import MOSQUITTOS
from .checks import CHECKS
from .client import Case
from .faults import CheckError, DeliveryError, Fault
from .stand import Stand

MEMORY_DIRECTORY = "/dev/shm"
MEMORY_NEEDED = 4 << 30
# More failures are no accident, and a second attempt at each would take long.
SECOND_ATTEMPTS_MAX = 4

# Whether each check has passed. Those that were not run are missing.
Outcome = dict[str, bool]


def scratch_directory() -> str | None:
    """Memory, if there is room: a killed process leaves the same there, and nobody waits for a busy disk."""
    has_room = os.access(MEMORY_DIRECTORY, os.W_OK) and shutil.disk_usage(MEMORY_DIRECTORY).free >= MEMORY_NEEDED
    return MEMORY_DIRECTORY if has_room else None


@dataclass(frozen=True)
class Suite:
    broker: str
    jobs: int
    tries_again: bool
    misdelivered: set[Case] = field(default_factory=set)

    async def run(self, cases: list[Case]) -> dict[Case, Outcome]:
        turns = asyncio.Semaphore(self.jobs)

        async def in_turn(case: Case) -> Outcome:
            async with turns:
                return await self._run_case(case)

        async with asyncio.TaskGroup() as group:
            tasks = {case: group.create_task(in_turn(case)) for case in cases}
        outcomes = {case: task.result() for case, task in tasks.items()}
        failed = [case for case in cases if not all(outcomes[case].values()) and case not in self.misdelivered]
        if self.tries_again and len(failed) <= SECOND_ATTEMPTS_MAX:
            for case in failed:
                outcomes[case] = await self._try_again(case)
        return outcomes

    async def _try_again(self, case: Case) -> Outcome:
        for attempt in range(1, case.client.attempts):
            print(f"FAILED at attempt {attempt}, see above; once more, alone: {case}")
            outcome = await self._run_case(case)
            if all(outcome.values()) or case in self.misdelivered:
                break
        return outcome

    async def _run_case(self, case: Case) -> Outcome:
        outcome, begin = {}, time.monotonic()
        async with Stand(case, self.broker, scratch_directory()) as stand:
            for name, check in CHECKS.items():
                tolerated = case.tolerated(name)
                if Fault.UNUSABLE in tolerated or (name == "worker" and self.broker in MOSQUITTOS):
                    continue
                try:
                    await check(stand, tolerated)
                except CheckError as error:
                    print(f"FAILED  {case}: {name}: {error}", *stand.evidence(), sep="\n        ")
                    if isinstance(error, DeliveryError):
                        self.misdelivered.add(case)
                    return outcome | {name: False}
                outcome[name] = True
        print(f"ok      {case}: {', '.join(outcome)} ({time.monotonic() - begin:.0f} s)")
        return outcome
