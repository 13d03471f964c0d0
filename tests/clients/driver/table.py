"""The table of clients and checks in docs/clients.md, with its notes."""

import difflib
import textwrap
from collections.abc import Iterable

from .catalogue import CLIENTS
from .checks import CHECKS
from .client import PAGE, QOS_LEVELS, Case, Client, cases_of
from .faults import Fault
from .suite import Outcome

BEGIN = "<!-- From here on written by scripts/clients.sh --write -->\n"
END = "<!-- End of what the suite writes -->\n"
PAGE_WIDTH = 120


def row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"


def head(titles: list[str]) -> list[str]:
    return [row(titles), "|---" * len(titles) + "|"]


def verdict(case: Case, check: str, outcome: Outcome) -> str:
    tolerated = case.tolerated(check)
    if Fault.UNUSABLE in tolerated:
        return Fault.UNUSABLE.value
    if check not in outcome:
        return "not reached"
    if not outcome[check]:
        return "FAILED"
    return ", ".join(fault.value for fault in Fault if fault in tolerated) or "yes"


def by_qos(texts: list[str]) -> str:
    if len(set(texts)) == 1:
        return texts[0]
    return "; ".join(f"QoS {qos}: {text}" for qos, text in zip(QOS_LEVELS, texts, strict=True) if text)


def client_row(client: Client, version: str, outcomes: dict[Case, Outcome], written: list[str]) -> str:
    """The row as it was found now; as it is written, if the client has not run."""
    cells = [client.title, f"`{client.name}`", version]
    cases = cases_of(client, version)
    if cases[0] not in outcomes:
        return next((line for line in written if line.startswith(row(cells))), row(cells))
    for check in CHECKS:
        cells.append(by_qos([verdict(case, check, outcomes[case]) for case in cases]))
    cells.append(by_qos([", ".join(f"`{setting}`" for setting in case.settings()) for case in cases]))
    return row(cells)


def notes(client: Client) -> list[str]:
    text = " ".join(known.note for known in (*client.quirks, *client.needs))
    return textwrap.wrap(text, PAGE_WIDTH, initial_indent=f"- **{client.title}**: ", subsequent_indent="  ")


def updated(page: str, outcomes: dict[Case, Outcome]) -> str:
    before, rest = page.split(BEGIN)
    written, after = rest.split(END)
    lines = head(["client", "name", "MQTT", *CHECKS, "needs"])
    for client in CLIENTS:
        lines += [client_row(client, version, outcomes, written.splitlines()) for version in client.versions]
    lines += ["", *(line for client in CLIENTS for line in notes(client))]
    return "\n".join([before + BEGIN, *lines, "", END + after])


def write(outcomes: dict[Case, Outcome]) -> None:
    PAGE.write_text(updated(PAGE.read_text("utf-8"), outcomes), "utf-8")


def differences(outcomes: dict[Case, Outcome]) -> list[str]:
    page = PAGE.read_text("utf-8")
    found = updated(page, outcomes)
    return list(difflib.unified_diff(page.splitlines(), found.splitlines(), "written", "found", n=0, lineterm=""))
