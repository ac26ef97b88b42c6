"""Reads the worst losses that the threat model states."""

import re
from pathlib import Path

from tests.apps.gateway.hub.guide_hub import usd

SECURITY = Path(__file__).parents[4] / "docs/operations/security.md"


def stated(words):
    """Returns the amount in the row of the table of worst losses that has these words."""
    section = SECURITY.read_text().partition("### Worst losses")[2].partition("\n#")[0]
    (row,) = [line for line in section.splitlines() if line.startswith("|") and words in line]
    return usd(re.search(r"\*\*([0-9.,]+) USD", row)[1].replace(",", ""))
