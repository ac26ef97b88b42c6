"""Compares the verified receipts of one ledger, and words the result. It contacts nothing."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path

from tallystick.cli.support.output import CommandFailed
from tallystick.errors import InvalidArgument
from tallystick.texts.proof_files import parse_sent
from tallystick_ledger.errors import ProofError, SavedTextError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs import forks
from tallystick_ledger.proofs.checkpoints import Checkpoint, cosignature_times_s
from tallystick_ledger.proofs.consistency import ConsistencyProof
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
        try:
            proof = parse_sent(path.read_bytes(), ConsistencyProof.parse)
            history.check(proof.checkpoint).require(quorum)
            paths.append(path)
            trees.append(_signed_tree(proof.checkpoint, history))  # it counts without its hashes
            roots = {each.checkpoint.size: each.checkpoint.root for each in trees}
            trees[-1].add_consistency(proof.old_size, proof.hashes, roots.get(proof.old_size, b""))
        except OSError as error:
            raise InvalidArgument(f"Failed to read {path}: {error.strerror}.") from error
        except (ProofError, SavedTextError) as error:
            problems.append(f"{path} is not a valid consistency proof: {error}.")
    restores = []
    for conflict in forks.find_conflicts(trees):
        restores.append(forks.explaining_restore(conflict, trees, restorations))
        if restores[-1] is None:
            raise _fork_error(paths[conflict.first], paths[conflict.second], conflict.size)
    if found := next(filter(None, restores), None):
        summary = f"The logs differ, because of the restore to record {found.last_sequence:,}."
        return Comparison("restored", summary)
    compared = trees if len(receipts) == 1 else trees[: len(receipts)]
    unknown = [x for x in combinations(compared, 2) if not forks.are_consistent(*x, trees)]
    if unknown or len(compared) == 1:
        request = _request_for(*(unknown[0] if unknown else compared))
        advice = f"Save the response to {request}, and pass it with --consistency."
        summary = " ".join(["Cannot compare the logs.", *problems, advice])
        return Comparison("unknown", summary)
    return Comparison("consistent", " ".join(["They are from one log.", *problems]))


def _signed_tree(note: Note, history: History) -> SignedTree:
    checkpoint = Checkpoint.parse(note.text)
    times_s = cosignature_times_s(note, history.genesis, history.at(checkpoint.size))
    return SignedTree(checkpoint, max(times_s, default=0), is_time_agreed=len(times_s) == 1)


def _request_for(*trees: SignedTree) -> str:
    old_size, *later = sorted(each.checkpoint.size for each in trees)
    if old_size > 1 and old_size.bit_count() == 1 and later:  # its own proof lacks the old root
        old_size += 1
    to = "".join(f"&to={each}" for each in later)
    return f"the gateway's GET /v1/log/consistency?from={old_size}{to}"


def _fork_error(first: Path, second: Path, size: int) -> ForkFound:
    return ForkFound(
        f"{first} and {second} have valid signatures, but their logs differ within the first "
        f"{size:,} envelopes. This is a fork, unless a restore explains it.",
        advice="Keep all of these files as evidence. If the operators have restored a backup, save "
        "the response to the gateway's GET /v1/log/restores, and pass it with --restored.",
    )
