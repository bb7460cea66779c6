"""Reads each alert's advice from its section of docs/alerts.md, so that the advice is written only once."""

import re
import textwrap
from functools import cache

from paths import ROOT

RUNBOOK = ROOT / "docs/alerts.md"


@cache
def sections() -> dict[str, str]:
    """The Markdown of each section, by the name of its alert."""
    return dict(re.findall(r"^## (Forebay\w+)\n(.*?)(?=^##|\Z)", RUNBOOK.read_text(), re.MULTILINE | re.DOTALL))


def description(name: str) -> str:
    """An alert's section as plain text, followed by the runbook's note on the commands."""
    if name not in sections():
        raise SystemExit(f"docs/alerts.md needs a section for {name}")
    # The parts alternate between prose and commands.
    parts = re.split(r"^```\w*\n", f"{sections()[name]}\n{note_on_commands()}", flags=re.MULTILINE)
    texts = [textwrap.indent(part.rstrip(), "    ") if at % 2 else unwrapped(part) for at, part in enumerate(parts)]
    return "\n\n".join(text for text in texts if text)


@cache
def note_on_commands() -> str:
    """The last paragraph before the first section, which explains the placeholder HOST."""
    return RUNBOOK.read_text().partition("\n## ")[0].strip().rpartition("\n\n")[2]


def unwrapped(prose: str) -> str:
    """Puts each paragraph and list item on one line, because pagers and chats wrap text themselves."""
    paragraphs = re.split(r"\n{2,}", prose.strip())
    return "\n\n".join(re.sub(r"\n(?!- ) *", " ", paragraph) for paragraph in paragraphs)
