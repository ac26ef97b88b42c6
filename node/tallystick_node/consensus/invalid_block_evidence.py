"""Saves invalid blocks received from a leader as evidence for operators.

Each incident produces two files in the node's `evidence/` directory: the block exactly as received,
and a JSON description. Anyone can use them to repeat the checks of format.md section 8.
"""

import json
from pathlib import Path
from typing import Final

from tallystick_node.consensus.actions import Alarm, BadBlock
from tallystick_node.limits import MAX_EVIDENCE_FILES

EVIDENCE_DIRECTORY: Final = "evidence"


def write_evidence(directory: Path, alarm: Alarm, bad: BadBlock, now_ns: int) -> Path | None:
    """Saves an invalid block from a leader, along with a JSON description.

    Returns:
        The path of the description, or None if `MAX_EVIDENCE_FILES` has been reached.

    Raises:
        OSError: The files cannot be written.
    """
    folder = directory / EVIDENCE_DIRECTORY
    folder.mkdir(mode=0o700, exist_ok=True)
    if sum(1 for _ in folder.glob("*.json")) >= MAX_EVIDENCE_FILES:
        return None
    name = f"bad-block-term-{alarm.term}-index-{bad.job.index}-node-{alarm.peer}"
    (folder / f"{name}.block").write_bytes(bad.job.block)
    description = folder / f"{name}.json"
    description.write_text(
        json.dumps(
            {
                "leader": alarm.peer,
                "term": alarm.term,
                "index": bad.job.index,
                "code": bad.code,
                "detail": bad.detail,
                "expected_first_sequence": bad.job.before.next_sequence,
                "expected_timestamp_ns_at_least": bad.job.before.min_next_timestamp_ns,
                "received_ns": now_ns,
                "block": f"{name}.block",
            },
            indent=2,
        )
        + "\n"
    )
    return description
