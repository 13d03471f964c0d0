"""Adapter for `mosquitto_pub -l` and `mosquitto_sub`."""

from mosquitto_output import report_answer, report_message, running
from protocol import TOPIC, Job, payloads


def main() -> None:
    job = Job.from_arguments()
    sent = {}

    def on_line(line: str) -> None:
        report_answer(line, sent.get)
        report_message(line)

    command = ["mosquitto_sub"] if job.subscribes else ["mosquitto_pub", "-l"]
    command += ["-h", job.host, "-p", str(job.port), "-V", "5" if job.is_v5 else "311"]
    command += ["-d", "-c", "-i", job.role, "-t", job.filter if job.subscribes else TOPIC, "-q", str(job.qos)]
    with running(command, on_line) as tool:
        for packet_id, payload in enumerate(payloads(), start=1):
            sent[packet_id] = payload
            tool.stdin.write(f"{payload}\n")


if __name__ == "__main__":
    main()
