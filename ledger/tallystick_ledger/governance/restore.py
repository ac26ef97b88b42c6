"""Signed statements that a ledger was restored from a backup.

A restoration is a signed note:

    tallystick/restored/v1
    example.org/ledger/4559…aa42        the ledger's origin
    20852163                            number of envelopes kept
    CsUYapGGPo4dkMgIAUqom/Xajj7h2f…     their Merkle root
    47395                               sequence number of the last record kept
    1766390400000000000                 time of the decision, in Unix ns
    -                                   SHA-256 of the previous restoration's text, or -

    — example.org/ledger/4559…aa42/operator …     signed by an operator
    — example.org/ledger/4559…aa42 …              or by a node's ledger key

A quorum of operators signs it to discard everything after these envelopes. Alternatively, all nodes
can sign, each attesting that its own log ends there, so nothing is lost. No single operator or node
can decide.

Verifiers know the operators of the genesis. If their keys do not suffice, the note is a
`ProvedDecision`, with a proof of who was in office (operator_proof.py). ADR 0031 says what each
kind of verifier checks, and what can be forged.

The restorations determine the ledger's restore epoch (`lineage`). Nodes talk only to peers in the
same epoch, so a node from before a restore can neither vote nor replicate its log into the restored
ledger. Source: format.md section 18.
"""

import base64
import hashlib
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import operator_proof
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore_terms import node_lists
from tallystick_ledger.ids import PublicKey, require_length, require_uint
from tallystick_ledger.proofs.checkpoints import log_key, origin_of
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey, NoteSignature, to_base64
from tallystick_ledger.signing.keys import SigningKey

FIRST_LINE: Final = "tallystick/restored/v1"
_NO_HASH: Final = "-"
_LINES: Final = 7
_BETWEEN: Final = "\n---\n"


@dataclass(frozen=True, slots=True)
class Restoration:
    """A statement that the ledger continues from an earlier log size after a restore.

    `origin` is from `checkpoints.origin_of`. `size`, `root` and `last_sequence` describe the
    envelopes that are kept. `time_ns`, the Unix time of the decision, makes each restoration
    unique. `before` is the SHA-256 of the previous restoration's text, or empty for the first.
    """

    origin: str
    size: int
    root: bytes
    last_sequence: int
    time_ns: int
    before: bytes = b""

    def __post_init__(self) -> None:
        require_uint("tree size", self.size, limits.MAX_U64)
        require_length("tree root", self.root, limits.HASH_BYTES)
        require_uint("last_sequence", self.last_sequence, limits.MAX_U64)
        require_uint("time_ns", self.time_ns, limits.MAX_U64)
        if self.before:
            require_length("before", self.before, limits.HASH_BYTES)

    def encode(self) -> str:
        """Returns the canonical text that is signed."""
        before = to_base64(self.before) if self.before else _NO_HASH
        numbers = (self.size, to_base64(self.root), self.last_sequence, self.time_ns)
        return "".join(f"{line}\n" for line in (FIRST_LINE, self.origin, *numbers, before))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a restore statement, raising `ProofError` if it is invalid or not canonical."""
        lines = text.split("\n")
        if len(lines) != _LINES + 1 or lines[0] != FIRST_LINE:
            raise ProofError("invalid restore statement: wrong first line or number of lines")
        _, origin, size, root, last, time_ns, before, _ = lines
        try:
            hashed = b"" if before == _NO_HASH else base64.b64decode(before)
            found = cls(origin, int(size), base64.b64decode(root), int(last), int(time_ns), hashed)
        except ValueError as error:
            raise ProofError(f"invalid restore statement: {error}") from error
        if found.encode() != text:
            raise ProofError("the restore statement is not in canonical form")
        return found


@dataclass(frozen=True, slots=True)
class ProvedDecision(Note):
    """A signed restore statement with its operator proof. Neither is necessarily verified."""

    proof: Note

    def encode(self) -> str:
        """Returns the statement and the proof, as in the `RESTORED` file."""
        return Note.encode(self) + _BETWEEN + self.proof.encode()

    def with_signatures(self, others: Collection[NoteSignature]) -> Self:
        """Returns a copy with more signatures on the statement, omitting duplicates."""
        return replace(self, signatures=without_proof(self).with_signatures(others).signatures)


@dataclass(frozen=True, slots=True)
class Decision:
    """A restore statement, with the operators and nodes whose signatures on it were verified.

    Attributes:
        restoration: The statement.
        operators: The signers among the keys of the operator proof, or else of the genesis.
        nodes: The Raft ids of the nodes that attested that their logs end there.
        missing: The number of further signatures that the statement and its proof require.
        proved: What the operator proof lists, if there is one.
    """

    restoration: Restoration
    operators: frozenset[PublicKey]
    nodes: frozenset[int]
    missing: int
    proved: Signatories | None = None

    def lacking(
        self, is_in_office: Callable[[PublicKey], object], quorum: int, roster: Membership
    ) -> int:
        """Returns how many more signatures are needed, counting only current operators.

        Args:
            is_in_office: Returns a true value for a key that has not been revoked. If that value is
                the principal's id, an operator with several keys counts once.
            quorum: The current operator quorum.
            roster: The current membership. After any membership change only operators can authorize
                a restore, since the genesis nodes' keys may no longer be secret.
        """
        in_office = {
            office if isinstance(office, bytes) else key
            for key in self.operators
            if (office := is_in_office(key))
        }
        is_by_all = self.nodes == roster.voters and not roster.number
        return max(self.missing, 0 if is_by_all else quorum - len(in_office))


def sign(
    text: str, genesis: Genesis, operator: SigningKey, in_office: Collection[PublicKey] = ()
) -> Note:
    """Signs a restore statement as an operator.

    `in_office` has the operators' keys at the restore point, and defaults to those of the genesis.

    Raises:
        ProofError: The key is not one of those.
    """
    if operator.public_key not in (in_office or genesis.operators):
        who = "in office" if in_office else "listed in the genesis"
        raise ProofError(f"only operators {who} can restore a ledger")
    return Note(text, (_operator_key(genesis, operator.public_key).sign(text, operator),))


def sign_end(text: str, genesis: Genesis, raft_id: int, ledger_key: SigningKey) -> Note:
    """Signs a restore statement as a node, attesting that the node's log ends at the size in the
    statement.
    """
    member = Membership.from_genesis(genesis).members[raft_id]
    return Note(text, (log_key(genesis, member).sign(text, ledger_key),))


def signers_among(note: Note, genesis: Genesis, keys: Iterable[PublicKey]) -> frozenset[PublicKey]:
    """Returns those of the operator keys that signed a restore statement.

    Raises:
        ProofError: A signature of one of the keys is invalid.
    """
    signers = note.signers([_operator_key(genesis, key) for key in keys])
    return frozenset(each.public_key for each in signers)


def without_proof(note: Note) -> Note:
    return Note(note.text, note.signatures)


def check(note: Note, genesis: Genesis, history: History | None = None) -> Decision:
    """Verifies a restore statement's signatures and reports how many are still missing.

    `history` is the ledger's verified membership history, and defaults to the genesis nodes.

    Raises:
        UnknownNodesError: The operator proof is from a membership that `history` lacks.
        ProofError: The note is not a restoration of this ledger, a signature is invalid, or the
            operator proof lists other voters than the ledger had.
    """
    decision = check_signatures(note, genesis)
    history = history or History.from_genesis(genesis)
    membership, proved = history.at(decision.restoration.size), decision.proved
    if proved is None:
        missing = max(0, genesis.operator_quorum - len(decision.operators))
        return replace(decision, missing=missing) if membership.number else decision
    if proved.membership_number > history.newest.number:
        raise UnknownNodesError(
            f"the operator proof is signed by membership {proved.membership_number}, but only "
            f"{history.newest.number} membership changes are known"
        )
    if proved != Signatories.of(proved.operators, proved.quorum, membership):
        raise ProofError("the operator proof is not from the voters at the restore point")
    return decision


def check_signatures(note: Note, genesis: Genesis) -> Decision:
    """Like `check`, but believes an operator proof about who the voters were.

    Anybody can make a note that passes. Use this only for a file from a trusted source, or before
    comparing the decision with the ledger's state.
    """
    restoration = Restoration.parse(note.text)
    if restoration.origin != origin_of(genesis):
        raise ProofError(
            f"the restore statement is for ledger {restoration.origin}, expected "
            f"{origin_of(genesis)}"
        )
    if isinstance(note, ProvedDecision):
        proved = Signatories.parse(note.proof.text, hash_of(note))
        signed = signers_among(note, genesis, proved.operators)
        missing_nodes = max(0, proved.majority - len(proved.cosigners(note.proof, genesis)))
        missing = proved.missing_operators(signed) + missing_nodes
        return Decision(restoration, signed, frozenset(), missing, proved)
    roster = Membership.from_genesis(genesis)
    nodes = {log_key(genesis, member): member.raft_id for member in roster.members.values()}
    signed = signers_among(note, genesis, genesis.operators)
    ended = frozenset(nodes[key] for key in note.signers(nodes))
    missing = 0 if ended == roster.voters else max(0, genesis.operator_quorum - len(signed))
    return Decision(restoration, signed, ended, missing)


def missing_in_office(note: Note, genesis: Genesis, present: Signatories) -> int:
    """Returns how many more of the `present` operators must sign a restore statement.

    Raises:
        ProofError: See `check_signatures`.
    """
    decision = check_signatures(without_proof(note), genesis)
    if not present.membership_number and decision.nodes == present.voters.keys():
        return 0
    return present.missing_operators(signers_among(note, genesis, present.operators))


def check_in_office(note: Note, genesis: Genesis, present: Signatories) -> None:
    """Compares a decision with the operators and voters in the state at its restore point.

    Raises:
        ProofError: Too few of those operators have signed, or the operator proof lists others.
    """
    if missing := missing_in_office(note, genesis, present):
        raise ProofError(
            f"the restore decision is missing signatures from active operators: {missing} more "
            "needed"
        )
    if check_signatures(note, genesis).proved not in (None, present):
        raise ProofError("the operator proof differs from the ledger's state at the restore point")


def check_all(
    notes: Sequence[Note], genesis: Genesis, history: History | None = None
) -> tuple[Restoration, ...]:
    """Verifies a ledger's chain of restore statements and returns them, oldest first.

    `history` is as for `check`.

    Raises:
        UnknownNodesError: See `check`.
        ProofError: A restoration lacks signatures or does not follow the previous one.
    """
    return _check_chain(notes, genesis, lambda note: check(note, genesis, history))


def check_all_signatures(notes: Sequence[Note], genesis: Genesis) -> tuple[Restoration, ...]:
    """Like `check_all`, but with the limit of `check_signatures`."""
    return _check_chain(notes, genesis, lambda note: check_signatures(note, genesis))


def _check_chain(
    notes: Sequence[Note], genesis: Genesis, check_one: Callable[[Note], Decision]
) -> tuple[Restoration, ...]:
    found: list[Restoration] = []
    before, last_proved = b"", None
    for note in notes:
        decision = check_one(note)
        if decision.missing:
            whose = "operator" if decision.proved is None else "operator or node"
            raise ProofError(
                f"the restore statement needs more {whose} signatures: {decision.missing} missing"
            )
        if decision.restoration.before != before:
            raise ProofError("a restore statement does not reference the previous one")
        if last_proved is not None:
            check_not_superseded(note, genesis, last_proved)
        before, last_proved = hash_of(note), last_proved if decision.proved is None else note
        found.append(decision.restoration)
    return tuple(found)


def check_not_superseded(note: Note, genesis: Genesis, earlier: Note) -> None:
    """Checks a decision against the operators that a verified earlier decision proves, if any.

    Only a proof for the same or a later restore point can replace those operators.

    Raises:
        ProofError: Too few of those operators have signed.
    """
    decision, known = check_signatures(note, genesis), check_signatures(earlier, genesis)
    is_newer = decision.proved and decision.restoration.size >= known.restoration.size
    if known.proved and not is_newer and missing_in_office(note, genesis, known.proved):
        raise ProofError(
            "a restore statement lacks a quorum of the operators that an earlier one proves"
        )


def explains(restorations: Iterable[Restoration], size: int, at_s: int) -> Restoration | None:
    """Returns the restore from backup that rolled back a checkpoint with this log size and time, if
    any.

    Args:
        restorations: The ledger's restorations. The caller must check separately that the current
            log contains the returned restoration's tree.
        size: The checkpoint's log size.
        at_s: The checkpoint's time in Unix seconds. A restoration cannot explain a checkpoint that
            was signed after it.
    """
    found = (each for each in restorations if each.size < size and at_s <= each.time_ns // 10**9)
    return next(found, None)


def hash_of(note: Note) -> bytes:
    return hashlib.sha256(note.text.encode()).digest()


def lineage(ledger_id: bytes, notes: Sequence[Note]) -> bytes:
    """Returns an id that changes with each restore from backup, and with its absent nodes. Before
    the first restore, it is the ledger id.
    """
    if not notes:
        return ledger_id
    lists = "".join(each.encode() for each in node_lists(notes[-1]))
    return hashlib.sha256(ledger_id + hash_of(notes[-1]) + lists.encode()).digest()


def encode_all(notes: Sequence[Note]) -> str:
    """Returns the contents of the `RESTORED` file, which lists the signed restore statements,
    oldest first.
    """
    return _BETWEEN.join(note.encode() for note in notes)


def parse_all(text: str) -> tuple[Note, ...]:
    """Parses the output of `encode_all` without verifying the signatures.

    Raises:
        ProofError: The text is malformed.
    """
    notes: list[Note] = []
    for note in map(Note.parse, text.split(_BETWEEN) if text else ()):
        if not note.text.startswith(f"{operator_proof.FIRST_LINE}\n"):
            notes.append(note)
        elif notes and not isinstance(notes[-1], ProvedDecision):
            notes[-1] = ProvedDecision(notes[-1].text, notes[-1].signatures, note)
        else:
            raise ProofError("an operator proof does not follow a restore statement")
    return tuple(notes)


def _operator_key(genesis: Genesis, key: PublicKey) -> NoteKey:
    return NoteKey(f"{origin_of(genesis)}/operator", KeyType.ED25519, key)
