"""Prevents a node from running a ledger that uses a draft of rules version 3.

The drafts differ from the final version, so the same log would produce different results. Releases
that supported a draft wrote a `DRAFT` file into each node's directory, with the newest released
version and the draft's number. A directory without that file never used a draft.
"""

from pathlib import Path
from typing import Final

from tallystick_ledger import rules
from tallystick_node.errors import DraftRulesError
from tallystick_proto.durable_files import sync_directory

DRAFT_FILE: Final = "DRAFT"


def refuse_draft(directory: Path, in_force: int) -> None:
    """Raises DraftRulesError if the ledger was upgraded to draft rules.

    Otherwise deletes the `DRAFT` file. `in_force` is the ledger's current rules version.
    """
    mark = directory / DRAFT_FILE
    if not mark.exists():
        return
    if in_force >= rules.THIRD:
        number = mark.read_bytes().strip().rpartition(b" ")[2]
        draft = f"draft {number.decode()}" if number.isdigit() else "an unknown draft"
        raise DraftRulesError(
            f"this directory uses {draft} of rules version {in_force}, but this release supports "
            "only the final version: run it with the release that created it, or start a new "
            "ledger"
        )
    mark.unlink()  # durably, before the ledger can upgrade to the final version
    sync_directory(directory)
