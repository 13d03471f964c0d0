#!/usr/bin/env python3
"""Draws docs/comparison.svg from the tables of docs/performance.md. With --check, fails if the picture is outdated."""

import sys
from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parent.parent / "docs"
WIDTH, LABEL_WIDTH, BAR_WIDTH_MAX, BAR_HEIGHT = 890, 250, 330, 15
PEER, ONE_NODE, THREE_NODES = "#8b949e", "#1f5bd6", "#7fb0ff"
LOADS = {
    "telemetry": "telemetry to a persistent group",
    "commands": "commands to persistent sessions",
    "state": "a retained value",
    "request": "subscribe, ask, reply, unsubscribe",
    "wake": "resume a session, report, leave",
    "boot": "boot with a will, then a broken line",
}

# A name, a colour and microseconds.
Bar = tuple[str, str, int]


def table(page: str, heading: str) -> list[dict[str, str]]:
    """The first table below a heading. Each row has its cells by the name of their column."""
    text = page.split(f"# {heading}\n", 1)[1]
    lines = text[text.index("\n|") :].strip().split("\n\n", 1)[0].splitlines()
    head, _, *rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    return [dict(zip(head, row, strict=True)) for row in rows]


def number(cell: str) -> int:
    return int(cell.split()[0].replace(",", ""))


def groups(page: str) -> list[tuple[str, list[Bar]]]:
    devices = table(page, "Devices and more cores")
    one, three = "1\N{MULTIPLICATION SIGN}1", "3\N{MULTIPLICATION SIGN}1"
    found = []
    for load, title in LOADS.items():
        row = next(row for row in devices if row["load"].startswith(f"`{load}`"))
        bars = [
            ("FlashMQ, stores nothing", PEER, number(row["FlashMQ"])),
            ("bifro-uring", ONE_NODE, number(row[one])),
            ("bifro-uring, three replicas", THREE_NODES, number(row[three])),
        ]
        found.append((title, bars))
    clusters = [
        (name.replace("`", ""), PEER if "NATS" in name else THREE_NODES, number(time))
        for name, time in ((row["broker"], row["CPU time for each"]) for row in table(page, "Compared with NATS"))
    ]
    return [*found, ("commands, three nodes of each", clusters)]


def text(x: float, y: float, content: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}"{style}>{escape(content)}</text>'


def draw(page: str) -> str:
    title = "CPU time for one operation with QoS 1. Shorter is better. Each load has its own scale."
    parts, y = [text(16, 26, title, ' font-weight="bold"')], 44
    for load, bars in groups(page):
        parts.append(text(16, y + 12, load))
        longest = max(time for _, _, time in bars)
        for name, colour, time in bars:
            width = BAR_WIDTH_MAX * time / longest
            box = f'x="{LABEL_WIDTH}" y="{y}" width="{width:.0f}" height="{BAR_HEIGHT - 2}"'
            parts += [f'<rect {box} fill="{colour}"/>', text(LABEL_WIDTH + width + 6, y + 11, f"{time:,} µs: {name}")]
            y += BAR_HEIGHT
        y += 12
    style = 'font-family="sans-serif" font-size="12" fill="#1f2328"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y}" {style}>'
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>", ""])


def main() -> None:
    picture, drawn = DOCS / "comparison.svg", draw((DOCS / "performance.md").read_text(encoding="utf-8"))
    if "--check" not in sys.argv:
        picture.write_text(drawn, encoding="utf-8")
    elif picture.read_text(encoding="utf-8") != drawn:
        sys.exit("docs/comparison.svg differs from the tables of docs/performance.md: run scripts/chart.py")


if __name__ == "__main__":
    main()
