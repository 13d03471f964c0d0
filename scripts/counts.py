#!/usr/bin/env python3
"""Checks messages between shards, wake-ups, log entries and bytes between nodes for one operation of a device.

It runs bench/counts.toml with the debug build, or with the programs in BIFRO_BINARIES, and fails if a count is well
above bench/counts.recorded.toml. Timers add counts while a run lasts, so the bounds grow with its duration: a busy
machine makes the check more lenient.
"""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RECORD = ROOT / "bench/counts.recorded.toml"

# For each count: a factor and a margin by which it may grow, and what the timers of one shard may add in a second.
TOLERANCES = {
    # Chance decides which shard gets a connection.
    "mesh": (1.2, 0.5, 2),
    # The scheduler decides whether a shard sleeps between two events.
    "wake_ups": (2.0, 1.0, 50),
    # An acknowledgement shares the next entry of its range, or gets its own after a while.
    "log_entries": (1.1, 1.0, 2),
    # An entry for which a client waits, on each replica.
    "awaited": (1.1, 0.5, 2),
    # Leases and probes need about 12 kB a second on each node.
    "link_bytes": (1.25, 100.0, 15_000),
}


def measure() -> dict:
    """The run of each setup and load."""
    binaries = os.environ.get("BIFRO_BINARIES")
    if not binaries:
        subprocess.run(["cargo", "build", "--quiet", "--locked"], cwd=ROOT, check=True)
        binaries = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug"
    # On one CPU, and without preemption at a wake-up, the threads take turns in the same way on every machine.
    os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    with tempfile.NamedTemporaryFile() as result:
        command = [Path(binaries, "bifro-bench"), "compare", "--config", ROOT / "bench/counts.toml"]
        comparison = subprocess.run([*command, "--json", result.name], stdout=subprocess.PIPE, text=True)
        if comparison.returncode != 0:
            sys.exit(comparison.stdout)
        results = json.load(result)["results"]
    return {(setup, load): runs[0] for load, setups in results.items() for setup, runs in setups.items()}


def record(runs: dict) -> None:
    lines = ["# Counts for one operation of bench/counts.toml. `scripts/counts.py --update` writes this file."]
    for (setup, load), run in sorted(runs.items()):
        counts = ", ".join(f"{name} = {run['cost']['counts'][name]:.2f}" for name in TOLERANCES)
        lines.append(f"{setup}.{load} = {{ {counts} }}")
    RECORD.write_text("\n".join(lines) + "\n")


def check(runs: dict) -> bool:
    recorded, is_good = tomllib.loads(RECORD.read_text()), True
    for (setup, load), run in sorted(runs.items()):
        shard_seconds = math.prod(map(int, setup.split("x"))) / run["received_per_s"]
        for name, (factor, margin, per_second) in TOLERANCES.items():
            count, before = run["cost"]["counts"][name], recorded[setup][load][name]
            bound = before * factor + margin + per_second * shard_seconds
            verdict = "" if count <= bound else "  TOO HIGH"
            print(f"{setup:5}{load:10}{name:12}{count:8.2f}  recorded {before:8.2f}  bound {bound:8.2f}{verdict}")
            is_good &= count <= bound
    return is_good


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="record the present counts; use a quiet machine")
    if parser.parse_args().update:
        record(measure())
    elif not check(measure()):
        sys.exit("if the higher counts are intended, run scripts/counts.py --update")


if __name__ == "__main__":
    main()
