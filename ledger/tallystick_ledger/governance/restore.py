"""Signed statements that a ledger was restored from a backup.

A restoration is a signed note:

    tallystick/restored/v1
    example.org/ledger/4559…aa42        the ledger's origin
    20852163                            number of envelopes kept
    CsUYapGGPo4dkMgIAUqom/Xajj7h2f…     their Merkle root
    47395                               sequence number of the last record kept
    1766390400000000000                 time of the decision, in Unix ns
    -                                   SHA-256 of the previous restoration's text, or -

    — example.org/ledger/4559…aa42/operator …     signed by a genesis operator
    — example.org/ledger/4559…aa42 …              or by a node's ledger key

A quorum of operators signs it to discard everything after these envelopes. Alternatively, all nodes
can sign, each attesting that its own log ends there, so nothing is lost. No single operator or node
can decide.

The restorations determine the ledger's restore epoch (`lineage`). Nodes talk only to peers in the
same epoch, so a node from before a restore can neither vote nor replicate its log into the restored
ledger. Source: format.md section 18.
"""

import base64
import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import PublicKey, require_length, require_uint
from tallystick_ledger.proofs.checkpoints import log_key, origin_of
from tallystick_ledger.proofs.notes import KeyType, Note, NoteKey, to_base64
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
        """Parses a restoration, raising `ProofError` if it is invalid or not canonical."""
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
class Decision:
    """A restoration with the operators and nodes whose signatures were verified.

    `nodes` holds the Raft ids of those that attested that their logs end there. `missing` is the
    number of further operator signatures that the genesis requires.
    """

    restoration: Restoration
    operators: frozenset[PublicKey]
    nodes: frozenset[int]
    missing: int

    def lacking(
        self, is_in_office: Callable[[PublicKey], object], quorum: int, roster: Membership
    ) -> int:
        """Returns how many more signatures are needed, counting only current operators.

        Args:
            is_in_office: Returns whether a key belongs to an operator that has not been revoked.
            quorum: The current operator quorum.
            roster: The current membership. After any membership change only operators can authorize
                a restore, since the genesis nodes' keys may no longer be secret.
        """
        in_office = sum(1 for key in self.operators if is_in_office(key))
        is_by_all = self.nodes == roster.voters and not roster.number
        return max(self.missing, 0 if is_by_all else quorum - in_office)


def sign(text: str, genesis: Genesis, operator: SigningKey) -> Note:
    """Signs a restoration with the key of an operator listed in the genesis.

    Raises:
        ProofError: The key does not belong to a genesis operator.
    """
    if operator.public_key not in genesis.operators:
        raise ProofError("only operators listed in the genesis can restore a ledger")
    return Note(text, (_operator_key(genesis, operator.public_key).sign(text, operator),))


def sign_end(text: str, genesis: Genesis, raft_id: int, ledger_key: SigningKey) -> Note:
    """Signs a restoration as a node, attesting that the node's log ends at that size."""
    member = Membership.from_genesis(genesis).members[raft_id]
    return Note(text, (log_key(genesis, member).sign(text, ledger_key),))


def check(note: Note, genesis: Genesis) -> Decision:
    """Verifies a restoration's signatures and reports how many are still missing.

    Raises:
        ProofError: The note is not a restoration of this ledger, or a signature is invalid.
    """
    restoration = Restoration.parse(note.text)
    if restoration.origin != origin_of(genesis):
        raise ProofError(
            f"the restore statement is for ledger {restoration.origin}, expected "
            f"{origin_of(genesis)}"
        )
    operators = {_operator_key(genesis, key): key for key in genesis.operators}
    roster = Membership.from_genesis(genesis)
    nodes = {log_key(genesis, member): member.raft_id for member in roster.members.values()}
    signers = note.signers([*operators, *nodes])
    signed = frozenset(operators[key] for key in signers if key in operators)
    ended = frozenset(nodes[key] for key in signers if key in nodes)
    missing = 0 if ended == roster.voters else max(0, genesis.operator_quorum - len(signed))
    return Decision(restoration, signed, ended, missing)


def check_all(notes: Sequence[Note], genesis: Genesis) -> tuple[Restoration, ...]:
    """Verifies a ledger's chain of restorations and returns them, oldest first.

    Raises:
        ProofError: A restoration lacks signatures or does not follow the previous one.
    """
    found: list[Restoration] = []
    before = b""
    for note in notes:
        decision = check(note, genesis)
        if decision.missing:
            raise ProofError(
                f"the restore statement needs more operator signatures: {decision.missing} missing"
            )
        if decision.restoration.before != before:
            raise ProofError("a restore statement does not reference the previous one")
        before = hash_of(note)
        found.append(decision.restoration)
    return tuple(found)


def explains(restorations: Iterable[Restoration], size: int, at_s: int) -> Restoration | None:
    """Returns the restoration that discarded a checkpoint of this size and time, if any.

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
    """Returns the restore epoch id, which equals the ledger id until the first restore.

    It is the ledger's id until there is one.
    """
    return hashlib.sha256(ledger_id + hash_of(notes[-1])).digest() if notes else ledger_id


def encode_all(notes: Sequence[Note]) -> str:
    """Returns the contents of the `RESTORED` file, oldest restoration first."""
    return _BETWEEN.join(note.encode() for note in notes)


def parse_all(text: str) -> tuple[Note, ...]:
    """Parses the output of `encode_all` without verifying the signatures.

    Raises:
        ProofError: The text is malformed.
    """
    return tuple(Note.parse(part) for part in text.split(_BETWEEN)) if text else ()


def _operator_key(genesis: Genesis, key: PublicKey) -> NoteKey:
    return NoteKey(f"{origin_of(genesis)}/operator", KeyType.ED25519, key)
