"""Runs the Helm chart's pods on this machine, as a StatefulSet would. Needs root.

Flags such as --set=replicas=5 or --set=podManagementPolicy=OrderedReady go to helm.
"""

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path

import scenarios
from controller import StatefulSet


def parse(arguments):
    parser = argparse.ArgumentParser(prog="cluster.sh statefulset", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("up", help="install the chart on empty volumes")
    commands.add_parser("roll", help="replace the pods one by one, with the programs and flags given now")
    commands.add_parser("move", help="kill a pod and bring it back with a new address").add_argument("pod", type=int)
    commands.add_parser("status", help="show what each pod sees")
    commands.add_parser("down", help="end everything; the logs stay")
    test = commands.add_parser("test", help="do all that under load, and check that no acknowledged message is lost")
    test.add_argument("--only", choices=scenarios.SCENARIOS)
    return parser.parse_known_args(arguments)


def operate(release, options, flags):
    """The commands for pods that are up."""
    if not release.pods:
        raise RuntimeError("there are no pods: run `up` first")
    if options.command == "roll":
        release.render(flags)
        release.reconcile()
        release.roll()
    elif options.command == "move":
        if not (pods := [pod for pod in release.pods if pod.ordinal == options.pod]):
            raise RuntimeError(f"there is no pod {options.pod}")
        release.delete(pods, force=True)
        release.reconcile()
    else:
        for pod in release.pods:
            pod.execute(["bifroctl", "cluster"])


def main(state, network, broker, ctl, *arguments):
    """The first four arguments come from cluster.sh."""
    options, flags = parse(arguments)
    if os.geteuid() != 0:
        raise RuntimeError("pods need namespaces: run this as root")
    os.umask(0o022)
    programs = {"bifro-uring": Path(broker).resolve(), "bifroctl": Path(ctl).resolve()}
    release = StatefulSet(Path(state), network, programs)
    if options.command == "down":
        release.down()
    elif not all(path.is_file() for path in programs.values()):
        raise RuntimeError("build first: cargo build --release")
    elif options.command == "up":
        release.install(flags)
    elif options.command == "test":
        for name in [options.only] if options.only else scenarios.SCENARIOS:
            scenarios.run(release, name, flags)
    else:
        operate(release, options, flags)


# A test that is terminated still removes its pods.
signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    main(*sys.argv[1:])
except subprocess.CalledProcessError as error:
    sys.exit(f"cluster.sh: {error} {error.stderr or ''}")
except (RuntimeError, TimeoutError) as error:
    sys.exit(f"cluster.sh: {error}")
