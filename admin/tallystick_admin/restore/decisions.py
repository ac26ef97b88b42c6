"""Collects the signatures that a restore from one backup needs (ADR 0031).

Operators sign the decision. If keys of the genesis do not suffice, a majority of the voters also
signs an operator proof. Both are judged by the state that a replay of the backup gives, never by
what the `RESTORED` file claims.
"""

import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.node_recovery import VALID_NS
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.offices import Offices
from tallystick_node.backups.files import Backup, BackupError
from tallystick_node.peers.identity import COSIGNER_SEED_FILE, IDENTITY_DIRECTORY, RESTORED_FILE

_SECOND_NS: Final = 1_000_000_000
# A decision excuses every fork up to its time, so nobody joins one that is dated further ahead.
_MAX_CLOCK_SKEW_NS: Final = 300 * _SECOND_NS


def is_here(backup: Backup, note: Note) -> bool:
    """Returns whether a restore decision refers to the current end of the backup."""
    decided, contents = Restoration.parse(note.text), backup.contents
    end = (contents.tree.size, contents.tree.root(), contents.next_sequence - 1)
    return (decided.size, decided.root, decided.last_sequence) == end


def is_open(backup: Backup, note: Note, now_ns: int) -> bool:
    """Returns whether a restore decision matches the backup and has not expired."""
    return is_here(backup, note) and now_ns - Restoration.parse(note.text).time_ns <= VALID_NS


def stored_decisions(backup: Backup, now_ns: int) -> tuple[Note, ...]:
    """Returns the backup's decisions, without a last one that is outdated and not fully signed."""
    notes = backup.restorations
    is_abandoned = (
        notes
        and not is_open(backup, notes[-1], now_ns)
        and restore.check_signatures(notes[-1], backup.genesis).missing
    )
    return notes[:-1] if is_abandoned else notes


@dataclass(frozen=True, slots=True)
class Missing:
    """How many more operators must sign a decision, and which nodes can complete its proof."""

    operators: int = 0
    nodes: int = 0
    unsigned_voters: frozenset[int] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.operators or self.nodes)


class Decisions:
    """The restore decisions of an audited backup.

    Attributes:
        notes: The decisions, oldest first. The last one may still lack signatures.
        present: The operators and voters at the backup's end.
    """

    def __init__(
        self,
        backup: Backup,
        notes: Sequence[Note],
        offices: Offices,
        now_ns: int,
        not_before_s: int,
    ) -> None:
        """Takes the `stored_decisions`, without the unfinished ones that nobody should sign.

        `offices` is from the audit. A new decision is not dated before `not_before_s`.
        """
        self._backup, self._genesis, self._offices = backup, backup.genesis, offices
        self._now_ns, self._not_before_ns = now_ns, not_before_s * _SECOND_NS
        self.notes, self.present = tuple(notes), offices.latest
        while self._is_last_here and self._missing_operators and not self._can_join_last:
            self.notes = self.notes[:-1]

    def check(self, history: History, *, is_doubted: bool) -> list[str]:
        """Checks the decisions that a new one would vouch for, and returns warnings.

        They are doubted if they excuse a missing record.

        Raises:
            BackupError: A decision was not made by the operators in office.
        """
        notes = [*self._completed]
        if self._is_last_open and not self._missing_operators:  # a false proof is replaced
            notes.append(restore.without_proof(self.notes[-1]))
        advice = (
            "Copy the file from a node's directory, or move it aside if the ledger was never "
            "restored"
        )
        try:
            for note in (x for x in notes if not self._offices.has_passed(x)):
                if restore.check(note, self._genesis, history).missing:
                    raise ProofError("an earlier restore decision lacks signatures")
            self._offices.check_at_points(notes)
            if is_doubted:
                self._offices.check_at_times(notes)
        except ProofError as error:
            raise BackupError(f"cannot use {RESTORED_FILE}: {error}. {advice}") from error
        try:
            self._offices.check_at_times(self._completed)
        except ProofError as error:
            return [f"{RESTORED_FILE} is forged, or has a wrong time: {error}. {advice}."]
        return []

    @property
    def has_signed_end(self) -> bool:
        """Whether an operator in office has ever signed the backup's end."""
        notes = (each for each in self._backup.restorations if is_here(self._backup, each))
        return any(restore.signers_among(x, self._genesis, self.present.operators) for x in notes)

    @property
    def open_since_ns(self) -> int | None:
        """The time of the open decision for the backup's end, if there is one."""
        return Restoration.parse(self.notes[-1].text).time_ns if self._is_last_open else None

    @property
    def missing(self) -> Missing | None:
        """What the decision for the backup's end still lacks, or None if there is no decision."""
        if not self._is_last_here:
            return None
        if not self.needs_proof:
            return Missing(self._missing_operators)
        signed = self.present.cosigners(self._proof, self._genesis)
        nodes = max(0, self.present.majority - len(signed))
        return Missing(self._missing_operators, nodes, frozenset(self.present.voters) - signed)

    @property
    def can_do_without_proof(self) -> bool:
        """Whether enough keys of the genesis are in office, and no earlier decision has a proof."""
        has_proof = any(isinstance(each, ProvedDecision) for each in self._completed)
        return not has_proof and self._genesis_keys_suffice(self.present.operators, ())

    @property
    def needs_proof(self) -> bool:
        """Whether the signers of the last decision need a proof."""
        signers = self._signers
        is_by_all_nodes = self.present.missing_operators(signers) and not self._missing_operators
        return not is_by_all_nodes and self._needs_proof(signers, self.notes[:-1])

    def would_need_proof(self, signer: PublicKey, *, is_another: bool) -> bool:
        """Returns what `needs_proof` will be after `begin`, and a signature by this key."""
        if self._is_last_open and not is_another:
            return self._needs_proof({signer, *self._signers}, self.notes[:-1])
        return self._needs_proof({signer}, self.notes)

    def begin(self, *, is_another: bool) -> None:
        """Adds a decision without signatures, unless one is open and not `is_another` restore."""
        if self._is_last_open and not is_another:
            return
        contents = self._backup.contents
        decided = Restoration(
            origin_of(self._genesis),
            contents.tree.size,
            contents.tree.root(),
            contents.next_sequence - 1,
            max(time.time_ns(), self._not_before_ns),
            restore.hash_of(self.notes[-1]) if self.notes else b"",
        )
        self.notes = (*self.notes, Note(decided.encode(), ()))

    def add(self, signed: Note) -> None:
        """Adds the signatures of an operator, or of all nodes, to the last decision."""
        self._replace_last(self.notes[-1].with_signatures(signed.signatures))

    def complete_proof(self, directories: Iterable[Path]) -> list[int]:
        """Gives the last decision the form that its signers need.

        While its proof lacks a majority, this signs it with the voters' keys that are among the
        `directories`, and returns those voters.
        """
        note, signed = restore.without_proof(self.notes[-1]), list[int]()
        if not self.needs_proof:
            self._replace_last(note)
            return signed
        proof, time_s = self._proof, Restoration.parse(note.text).time_ns // _SECOND_NS
        voters = {key: raft_id for raft_id, key in self.present.voters.items()}
        for key in _cosigner_keys(directories):
            cosigners, raft_id = (
                self.present.cosigners(proof, self._genesis),
                voters.get(key.public_key),
            )
            if raft_id and raft_id not in cosigners and len(cosigners) < self.present.majority:
                signature = self.present.cosign(proof.text, self._genesis, raft_id, key, time_s)
                proof = proof.with_signatures([signature])
                signed.append(raft_id)
        self._replace_last(
            ProvedDecision(note.text, note.signatures, proof) if proof.signatures else note
        )
        return signed

    def _replace_last(self, note: Note) -> None:
        self.notes = (*self.notes[:-1], note)

    @property
    def _is_last_here(self) -> bool:
        return bool(self.notes) and is_here(self._backup, self.notes[-1])

    @property
    def _is_last_open(self) -> bool:
        return bool(self.notes) and is_open(self._backup, self.notes[-1], self._now_ns)

    @property
    def _can_join_last(self) -> bool:
        """Whether the last decision is open, and its first signer has chosen honest values."""
        decided, earlier = Restoration.parse(self.notes[-1].text), self.notes[:-1]
        latest_ns = max(time.time_ns(), self._not_before_ns) + _MAX_CLOCK_SKEW_NS
        is_next = decided.before == (restore.hash_of(earlier[-1]) if earlier else b"")
        # An earlier time would not excuse the lost log, and would not stop the old nodes.
        end_ns = self._offices.end_ns if self._offices.end_ns <= self._now_ns else 0
        earliest_ns = max(self._not_before_ns, end_ns - _MAX_CLOCK_SKEW_NS)
        return self._is_last_open and is_next and earliest_ns <= decided.time_ns <= latest_ns

    @property
    def _missing_operators(self) -> int:
        return restore.missing_in_office(self.notes[-1], self._genesis, self.present)

    @property
    def _proof(self) -> Note:
        """The true proof for the last decision, with the signatures that it has so far."""
        note = self.notes[-1]
        text = self.present.encode(restore.hash_of(note))
        if isinstance(note, ProvedDecision) and note.proof.text == text:
            return note.proof
        return Note(text, ())

    @property
    def _signers(self) -> frozenset[PublicKey]:
        return restore.signers_among(self.notes[-1], self._genesis, self.present.operators)

    @property
    def _completed(self) -> Sequence[Note]:
        return self.notes[:-1] if self._is_last_open else self.notes

    def _needs_proof(self, signers: Collection[PublicKey], earlier: Sequence[Note]) -> bool:
        """Returns False as long as only founders have signed, and enough others still can."""
        if self._genesis_keys_suffice(signers, earlier):
            return False
        return (
            not self.present.missing_operators(signers)
            or any(key not in self._genesis.operators for key in signers)
            or not self._genesis_keys_suffice(self.present.operators, earlier)
        )

    def _genesis_keys_suffice(
        self, signers: Collection[PublicKey], earlier: Sequence[Note]
    ) -> bool:
        """Returns whether a decision by these keys in office is valid without a proof."""
        founders = {*signers} & {*self._genesis.operators}
        proved = (
            restore.check_signatures(each, self._genesis).proved for each in reversed(earlier)
        )
        known = next(filter(None, proved), self.present)
        return len(founders) >= self._genesis.operator_quorum and not (
            self.present.missing_operators(founders) or known.missing_operators(founders)
        )


def _cosigner_keys(directories: Iterable[Path]) -> list[SigningKey]:
    """Returns the readable cosigner keys in node directories or key backups."""
    found = []
    for directory in directories:
        with suppress(OSError, LedgerError, ValueError):
            found.append(
                SigningKey((directory / IDENTITY_DIRECTORY / COSIGNER_SEED_FILE).read_bytes())
            )
    return found
