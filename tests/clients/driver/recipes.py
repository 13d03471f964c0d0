"""The recipes of docs/clients.md. The suite reads them from the page, so it tests what users copy."""

import tomllib

from .client import PAGE
from .faults import Need


def code_block(language: str) -> str:
    """The first block in that language below the heading "Recipes"."""
    section = PAGE.read_text("utf-8").split("\n## Recipes\n")[1]
    return section.split(f"```{language}\n")[1].split("\n```")[0]


NODE_RED = code_block("json")
# Not marked as TOML: another test gives every such block to the broker.
TELEGRAF = code_block("ini")
NODE_TOML = tomllib.loads(code_block("toml"))
TELEGRAF_JOBS: int = NODE_TOML["queue"][0]["jobs_per_worker"]
TELEGRAF_WINDOW = Need(
    f"send_maximum = {NODE_TOML['tenant_defaults']['send_maximum']}",
    "It acknowledges after writing, in batches of 1,000, so it needs a large window.",
    version="3.1.1",
)
