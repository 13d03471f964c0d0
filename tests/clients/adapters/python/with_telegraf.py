"""Adapter for Telegraf, which only subscribes. The variable RECIPE has its configuration, from docs/clients.md."""

import os
import re
import subprocess
import sys
from pathlib import Path

from mosquitto_output import running
from protocol import TOPIC, Job, say

# Telegraf does not log SUBACK. So it also subscribes to this topic, and a retained message shows that it has done so.
PROBE = "probe"


def configuration(job: Job) -> str:
    text = os.environ["RECIPE"]
    values = {"servers": [f"tcp://{job.host}:{job.port}"], "topics": [job.filter, PROBE], "client_id": job.role}
    for key, value in values.items():
        text, count = re.subn(rf"^{key} = .*", f"{key} = {value!r}", text, flags=re.MULTILINE)
        if count != 1:
            sys.exit(f"the recipe must set {key} once")
    return text


def on_line(line: str) -> None:
    metric = re.match(r"mqtt_consumer,.*topic=(\w+) value=(\d+)i ", line)
    if metric:
        say(f"got {metric[2]}" if metric[1] == TOPIC else "subscribed")
    else:
        say("connected" if "[inputs.mqtt_consumer] Connected" in line else line)


def main() -> None:
    job = Job.from_arguments()
    Path("telegraf.conf").write_text(configuration(job))
    address = ["-h", job.host, "-p", str(job.port)]
    subprocess.run(["mosquitto_pub", *address, "-t", PROBE, "-m", "0", "-q", "1", "--retain"], check=True)
    with running(["sh", "-c", 'exec "$TELEGRAF" --config telegraf.conf 2>&1'], on_line):
        sys.stdin.read()


if __name__ == "__main__":
    main()
