"""The command line of scripts/clients.sh."""

import argparse
import asyncio
import os
import signal
import sys
from dataclasses import replace
from pathlib import Path

from . import table
from .brokers import MOSQUITTOS
from .catalogue import CLIENTS, MEASURED, QUICK
from .client import Case, cases_of, install
from .faults import CheckError
from .figures import print_figures
from .suite import Suite

NAMES = [client.name for client in CLIENTS]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/clients.sh", description="Real MQTT clients against a real broker.")
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help=f"only these clients: {', '.join(NAMES)}")
    add("--quick", action="store_true", help=f"stands for {' '.join(QUICK)}")
    add("--jobs", type=int, default=4, help="brokers at a time (default: %(default)s)")
    add("--broker", action="append", help=f"{', '.join(MOSQUITTOS)} or the path of a bifro-uring")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--write", action="store_true", help="write the table of docs/clients.md, instead of comparing it")
    add("--strict", action="store_true", help="no known faults of clients, no settings for them, no second attempt")
    add("--figures", action="store_true", help="measure a flood, with each --broker in turn")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.names if name not in NAMES]:
        parser.error(f"no such client: {', '.join(unknown)}; there are {', '.join(NAMES)}")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.broker and options.write:
        parser.error("--write does not go with --broker: the table is of this checkout's broker")
    if options.broker and len(options.broker) > 1 and not options.figures:
        parser.error("only --figures takes several brokers")
    return options


def prepare_broker(name: str) -> str:
    if name in MOSQUITTOS:
        install("mosquitto")
        return name
    if not (Path(name).is_file() and os.access(name, os.X_OK)):
        sys.exit(f"no such broker: {name}")
    return str(Path(name).resolve())


def prepare_cases(options: argparse.Namespace) -> list[Case]:
    names = [*options.names, *(QUICK if options.quick else ())] or (MEASURED if options.figures else NAMES)
    clients = [client for client in CLIENTS if client.name in names]
    for client in clients:
        install(client.kit)
        install((client.publisher or client).kit)
    if options.strict:
        clients = [replace(client, quirks=(), needs=()) for client in clients]
    cases = [case for client in clients for version in client.versions for case in cases_of(client, version)]
    return [case for case in cases if case.qos == 1 or not options.figures]


def run_checks(options: argparse.Namespace, broker: str) -> bool:
    outcomes = asyncio.run(Suite(broker, options.jobs, tries_again=not options.strict).run(prepare_cases(options)))
    results = [passed for outcome in outcomes.values() for passed in outcome.values()]
    if options.write:
        table.write(outcomes)
    elif all(results) and not (options.broker or options.strict) and (differences := table.differences(outcomes)):
        print("FAILED  the table in docs/clients.md differs; --write writes it", *differences, sep="\n")
        results.append(False)
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return all(results)


def main() -> int:
    options = parse_arguments()
    ours = str(Path(os.environ["BIFRO_BINARIES"], "bifro-uring"))
    brokers = [prepare_broker(name) for name in options.broker or [ours, *(MOSQUITTOS if options.figures else ())]]
    if options.figures:
        asyncio.run(print_figures(prepare_cases(options), brokers))
        return 0
    return 0 if run_checks(options, brokers[0]) else 1


if __name__ == "__main__":
    # At SIGINT asyncio cancels its tasks, and so each stand ends its processes.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
    except CheckError as error:
        sys.exit(str(error))
