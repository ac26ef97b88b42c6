"""Directories of ledgers that follow a draft of version 3 of the rules.

The drafts decided otherwise than version 3, so the same log would give other results. Programs that
knew a draft wrote a file `DRAFT` into each node's directory: the newest released version, and the
number of the draft after it. A directory without that file never met a draft.
"""

from pathlib import Path
from typing import Final

from tallystick_ledger import rules
from tallystick_node.directory_sync import sync_directory
from tallystick_node.errors import DraftRulesError

DRAFT_FILE: Final = "DRAFT"


def refuse_draft(directory: Path, in_force: int) -> None:
    """Refuses a directory whose ledger follows a draft; else removes the file.

    Args:
        directory: The node's.
        in_force: The version of the rules that its ledger follows.

    Raises:
        DraftRulesError: It follows a draft.
    """
    mark = directory / DRAFT_FILE
    if not mark.exists():
        return
    if in_force >= rules.THIRD:
        number = mark.read_bytes().strip().rpartition(b" ")[2]
        draft = f"draft {number.decode()}" if number.isdigit() else "an unknown draft"
        raise DraftRulesError(
            f"this directory follows {draft} of rules version {in_force}; this release has the "
            "final version: run it with the release that it was made with, or begin a new ledger"
        )
    mark.unlink()  # for good, before the ledger can change over to the final version
    sync_directory(directory)
