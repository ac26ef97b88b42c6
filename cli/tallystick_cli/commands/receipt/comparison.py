"""Compares the verified receipts of one ledger, and words the result. It contacts nothing."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tallystick.errors import InvalidArgument
from tallystick.texts.proof_files import parse_sent
from tallystick.texts.text_files import read_bytes
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.errors import ProofError, SavedTextError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs import forks
from tallystick_ledger.proofs.checkpoints import Checkpoint, cosignature_times_s
from tallystick_ledger.proofs.consistency import (
    MAX_PROOFS_PER_REQUEST,
    ConsistencyProof,
    split_proofs,
)
from tallystick_ledger.proofs.forks import SignedTree
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note


class ForkFound(CommandFailed):
    """The nodes have signed two logs, and no given restore decision explains that."""

    code = "LEDGER_FORKED"


@dataclass(frozen=True, slots=True)
class Comparison:
    """`result` is `consistent`, `restored` or `unknown`."""

    result: str
    summary: str


def compare_receipts(
    receipts: Sequence[tuple[Path, SignedReceipt]],
    proof_files: Sequence[Path],
    history: History,
    restorations: Sequence[Restoration],
    quorum: int | None,
) -> Comparison:
    """Compares receipts with each other, and with the checkpoints of consistency proofs.

    Raises:
        ForkFound: Two of the files conflict.
        InvalidArgument: A proof's file cannot be read.
    """
    paths, trees, problems = list[Path](), list[SignedTree](), list[str]()
    for path, receipt in receipts:
        paths.append(path)
        trees.append(_signed_tree(receipt.checkpoint, history))
        trees[-1].add_inclusion(receipt.leaf_index, receipt.leaf, receipt.log_path)
    for path in proof_files:
        proved, errors = _read_proofs(path, trees, history, quorum)
        paths += [path] * len(proved)
        trees += proved
        problems += [f"{path} is not a valid consistency proof: {each}." for each in errors[:1]]
    restores = []
    for conflict in forks.find_conflicts(trees):
        restores.append(forks.explaining_restore(conflict, trees, restorations))
        if restores[-1] is None:
            raise _fork_error(paths[conflict.first], paths[conflict.second], conflict.size)
    if found := next(filter(None, restores), None):
        summary = f"The logs differ, because of the restore to record {found.last_sequence:,}."
        return Comparison("restored", summary)
    compared = trees if len(receipts) == 1 else trees[: len(receipts)]
    if len(compared) == 1 or not forks.are_of_one_log(compared, trees):
        advice = [
            f"Save the response to the gateway's GET {each}, and pass it with --consistency."
            for each in _requests_for(compared)
        ]
        summary = " ".join(["Cannot compare the logs.", *problems, *advice])
        return Comparison("unknown", summary)
    return Comparison("consistent", " ".join(["They are from one log.", *problems]))


def _read_proofs(
    path: Path, known: Sequence[SignedTree], history: History, quorum: int | None
) -> tuple[list[SignedTree], list[Exception]]:
    """Returns a tree for each signed checkpoint in a file, and the errors of its invalid proofs."""
    try:
        texts = parse_sent(read_bytes(path), split_proofs)
    except OSError as error:
        raise InvalidArgument(f"Failed to read {path}: {error.strerror}.") from error
    except SavedTextError as error:
        return [], [error]
    roots = {each.checkpoint.size: each.checkpoint.root for each in known}
    trees: dict[Note, SignedTree] = {}
    errors: list[Exception] = []
    for text in texts:
        try:
            proof = ConsistencyProof.parse(text)
            note = proof.checkpoint
            if note not in trees:  # a signed checkpoint is evidence even if the hashes are wrong
                history.check(note).require(quorum)
                trees[note] = _signed_tree(note, history)
            old_root = roots.get(proof.old_size, b"")
            trees[note].add_consistency(proof.old_size, proof.hashes, old_root)
        except ProofError as error:
            errors.append(error)
    return [*trees.values()], errors


def _signed_tree(note: Note, history: History) -> SignedTree:
    checkpoint = Checkpoint.parse(note.text)
    times_s = cosignature_times_s(note, history.genesis, history.at(checkpoint.size))
    return SignedTree(checkpoint, max(times_s, default=0), is_time_agreed=len(times_s) == 1)


def _requests_for(trees: Sequence[SignedTree]) -> Iterator[str]:
    """Yields the requests for all proofs that are missing between the trees and the newest one."""
    *older, newest = sorted(trees, key=lambda each: each.checkpoint.size)
    if not older:
        yield f"/v1/log/consistency?from={newest.checkpoint.size}"
    sizes = sorted({_proof_start(x.checkpoint.size) for x in older if not newest.extends(x)})
    for start in range(0, len(sizes), MAX_PROOFS_PER_REQUEST):
        listed = ",".join(map(str, sizes[start : start + MAX_PROOFS_PER_REQUEST]))
        yield f"/v1/log/consistency?from={listed}&to={newest.checkpoint.size}"


def _proof_start(size: int) -> int:
    """A proof from a power of two lacks the old root, which the proof from the next size has."""
    return size + 1 if size > 1 and size.bit_count() == 1 else size


def _fork_error(first: Path, second: Path, size: int) -> ForkFound:
    return ForkFound(
        f"{first} and {second} have valid signatures, but their logs differ within the first "
        f"{size:,} envelopes. This is a fork, unless a restore explains it.",
        advice="Keep all of these files as evidence. If the operators have restored a backup, save "
        "the response to the gateway's GET /v1/log/restores, and pass it with --restored.",
    )
