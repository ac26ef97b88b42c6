"""The file in which operators collect their approvals of a rules upgrade.

Each approval of each version is one line:

    ledger 3f0c… rules 5 operator 8a1b… signature 77d0…
    ledger 3f0c… rules 5 lost 3 operator 8a1b… signature 4e02…

The second line says that the upgrade need not wait for node 3, which is permanently lost. The file
contains no secrets, so operators can pass it on by any means.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PublicKey, Signature
from tallystick_ledger.records import Approval
from tallystick_ledger.records.upgrade import approval_bytes, lost_bytes
from tallystick_ledger.rules import FOURTH, NEWEST, THIRD
from tallystick_ledger.signing.keys import is_valid_signature

_LINE: Final = re.compile(
    r"ledger ([0-9a-f]{64}) rules ([0-9]{1,5})(?: lost ([0-9]{1,5}(?:,[0-9]{1,5})*))?"
    r" operator ([0-9a-f]{64}) signature ([0-9a-f]{128})"
)


@dataclass(frozen=True, slots=True)
class Subject:
    """What an operator approves: a rules version or, with `lost`, skipping those nodes for it."""

    version: int
    lost: frozenset[int] = frozenset()

    @property
    def needs_genesis_keys(self) -> bool:
        return self.version < FOURTH

    @property
    def needs_operators(self) -> bool:
        """Whether the operators in office must approve."""
        return self.version >= (FOURTH if self.lost else THIRD)


def collect_approvals(
    path: Path, approvals: Mapping[Subject, Approval], genesis: Genesis
) -> dict[Subject, list[Approval]]:
    """Adds an operator's approvals to the file, and returns all approvals in it.

    Creates the file if it is missing. Each operator appears at most once per subject.

    Raises:
        InvalidArgument: A line is not a valid approval for this ledger.
        ConfigurationError: The file cannot be written.
    """
    try:
        with locked(path):
            text = read_text(path, error_type=InvalidArgument) if path.exists() else ""
            found = _parse(path, text, genesis)
            lines = text.splitlines()
            for subject, approval in approvals.items():
                if (subject, approval.key) not in found:
                    found[subject, approval.key] = approval
                    lines.append(_format_approval(subject, approval, genesis))
            if lines != text.splitlines():
                write_text(path, "\n".join(lines) + "\n")
    except OSError as error:
        raise ConfigurationError(f"Failed to write {path}: {error.strerror}.") from error
    collected: dict[Subject, list[Approval]] = {}
    for (subject, _), approval in found.items():
        collected.setdefault(subject, []).append(approval)
    return collected


def _format_approval(subject: Subject, approval: Approval, genesis: Genesis) -> str:
    lost = f" lost {','.join(map(str, sorted(subject.lost)))}" if subject.lost else ""
    return (
        f"ledger {genesis.ledger_id.hex()} rules {subject.version}{lost} "
        f"operator {approval.key.hex()} signature {approval.signature.hex()}"
    )


def _parse(path: Path, text: str, genesis: Genesis) -> dict[tuple[Subject, PublicKey], Approval]:
    found: dict[tuple[Subject, PublicKey], Approval] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        words = " ".join(line.split())
        if not words or words.startswith("#"):
            continue
        parts = _LINE.fullmatch(words)
        problem = ("is not a valid approval") if parts is None else ""
        if parts is not None:
            lost = frozenset(map(int, parts[3].split(",") if parts[3] else ()))
            subject = Subject(int(parts[2]), lost)
            key = PublicKey(bytes.fromhex(parts[4]))
            approval = Approval(key, Signature(bytes.fromhex(parts[5])))
            problem = _approval_error(subject, approval, genesis, parts[1])
            found[subject, key] = approval
        if problem:
            raise InvalidArgument(
                f"{path}, line {number}, {problem}.",
                advice="Remove the line, or use a different file.",
            )
    return found


def _approval_error(subject: Subject, approval: Approval, genesis: Genesis, ledger: str) -> str:
    """Returns the reason that an approval is invalid, or "" if it is valid."""
    if ledger != genesis.ledger_id.hex():
        return "is for another ledger"
    if subject.version > NEWEST:
        return f"approves rules version {subject.version}, which this release does not support"
    if not subject.needs_operators and approval.key not in genesis.operators:
        return "is not signed by an operator in the genesis"
    message = (
        lost_bytes(genesis.ledger_id, subject.version, subject.lost)
        if subject.lost
        else approval_bytes(genesis.ledger_id, subject.version)
    )
    is_good = is_valid_signature(approval.key, message, approval.signature)
    return "" if is_good else ("has an invalid signature")
