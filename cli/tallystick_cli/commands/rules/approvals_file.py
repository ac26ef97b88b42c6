"""The file in which operators collect their approvals of a rules upgrade.

Each approval is one line:

    ledger 3f0c… rules 2 operator 8a1b… signature 77d0…
    ledger 3f0c… rules 2 lost 3 operator 8a1b… signature 4e02…

The second line says that the upgrade need not wait for node 3, which is permanently lost. The file
contains no secrets, so operators can pass it on by any means.
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PublicKey, Signature
from tallystick_ledger.records import Approval
from tallystick_ledger.records.upgrade import approval_bytes, lost_bytes
from tallystick_ledger.rules import FOURTH, THIRD
from tallystick_ledger.signing.keys import is_valid_signature

_LINE: Final = re.compile(
    r"ledger ([0-9a-f]{64}) rules ([0-9]{1,5})(?: lost ([0-9]{1,5}(?:,[0-9]{1,5})*))?"
    r" operator ([0-9a-f]{64}) signature ([0-9a-f]{128})"
)

Subject = frozenset[int]
"""What an operator approves: a set of permanently lost nodes to skip, or the empty set for the new
rules version itself.
"""
VERSION: Final = Subject()


def collect_approvals(
    path: Path, approvals: Mapping[Subject, Approval], genesis: Genesis, version: int
) -> dict[Subject, list[Approval]]:
    """Adds operators' approvals to the file, and returns all its approvals of the same rules
    version or lost nodes.

    Creates the file if it is missing. Each operator appears at most once per subject.

    Raises:
        InvalidArgument: A line is not a valid approval of this version for this ledger.
        ConfigurationError: The file cannot be written.
    """
    try:
        with locked(path):
            text = read_text(path, error_type=InvalidArgument) if path.exists() else ""
            found = _parse(path, text, genesis, version)
            lines = text.splitlines()
            for subject, approval in approvals.items():
                if (subject, approval.key) not in found:
                    found[subject, approval.key] = approval
                    lines.append(_format_approval(subject, approval, genesis, version))
            if lines != text.splitlines():
                write_text(path, "\n".join(lines) + "\n")
    except OSError as error:
        raise ConfigurationError(f"Failed to write {path}: {error.strerror}.") from error
    return {
        subject: [approval for (other, _), approval in found.items() if other == subject]
        for subject in approvals
    }


def _format_approval(subject: Subject, approval: Approval, genesis: Genesis, version: int) -> str:
    lost = f" lost {','.join(map(str, sorted(subject)))}" if subject else ""
    return (
        f"ledger {genesis.ledger_id.hex()} rules {version}{lost} operator {approval.key.hex()} "
        f"signature {approval.signature.hex()}"
    )


def _parse(
    path: Path, text: str, genesis: Genesis, version: int
) -> dict[tuple[Subject, PublicKey], Approval]:
    found: dict[tuple[Subject, PublicKey], Approval] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        words = " ".join(line.split())
        if not words or words.startswith("#"):
            continue
        parts = _LINE.fullmatch(words)
        problem = ("is not a valid approval") if parts is None else ""
        if parts is not None:
            subject = Subject(map(int, parts[3].split(","))) if parts[3] else VERSION
            key = PublicKey(bytes.fromhex(parts[4]))
            approval = Approval(key, Signature(bytes.fromhex(parts[5])))
            problem = _approval_error(subject, approval, genesis, version, parts)
            found[subject, key] = approval
        if problem:
            raise InvalidArgument(
                f"{path}, line {number}, {problem}.",
                advice="Remove the line, or use a different file.",
            )
    return found


def _approval_error(
    subject: Subject, approval: Approval, genesis: Genesis, version: int, parts: re.Match[str]
) -> str:
    """Returns the reason that an approval is invalid, or "" if it is valid."""
    if parts[1] != genesis.ledger_id.hex():
        return "is for another ledger"
    if int(parts[2]) != version:
        return f"approves version {int(parts[2])} of the rules; the next one is {version}"
    is_by_genesis = version < (FOURTH if subject else THIRD)
    if is_by_genesis and approval.key not in genesis.operators:
        return "is not signed by an operator in the genesis"
    message = (
        lost_bytes(genesis.ledger_id, version, subject)
        if subject
        else approval_bytes(genesis.ledger_id, version)
    )
    is_good = is_valid_signature(approval.key, message, approval.signature)
    return "" if is_good else ("has an invalid signature")
