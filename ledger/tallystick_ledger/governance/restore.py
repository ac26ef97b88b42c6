"""Restorations: who decides that a ledger goes on from a back-up, and what that leaves out.

    tallystick/restored/v1
    example.org/ledger/4559…aa42        which ledger
    20852163                            envelopes that are left
    CsUYapGGPo4dkMgIAUqom/Xajj7h2f…     root of the log tree over them
    47395                               sequence number of the last record that is left
    1766390400000000000                 when it was decided, ns since 1970
    -                                   SHA-256 of the text of the restoration before; - for none

    — example.org/ledger/4559…aa42/operator …     signed by an operator of the genesis
    — example.org/ledger/4559…aa42 …              or by the ledger key of a node

This is a signed note, which a quorum of the operators signs: what came after these envelopes is
given up. Instead of them all nodes can sign, each from the whole end of its own log: then nothing
came after. No single operator and no single node can decide it.

The texts of all restorations give the ledger's *lineage*. Nodes talk only to those of their own, so
a node from before a restoration can neither vote nor copy its log into the ledger that goes on.
Source: format.md section 18.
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
    """What is left of a ledger, and since when.

    Attributes:
        origin: Of which ledger, see `checkpoints.origin_of`.
        size: Envelopes that are left.
        root: Of the log tree over them, 32 bytes.
        last_sequence: Sequence number of their last record.
        time_ns: When it was decided, in ns since 1970. Makes each restoration another one.
        before: SHA-256 of the text of the restoration before it; empty for none.
    """

    origin: str
    size: int
    root: bytes
    last_sequence: int
    time_ns: int
    before: bytes = b""

    def __post_init__(self) -> None:
        """Raises FieldError for a value out of range."""
        require_uint("tree size", self.size, limits.MAX_U64)
        require_length("tree root", self.root, limits.HASH_BYTES)
        require_uint("last_sequence", self.last_sequence, limits.MAX_U64)
        require_uint("time_ns", self.time_ns, limits.MAX_U64)
        if self.before:
            require_length("before", self.before, limits.HASH_BYTES)

    def encode(self) -> str:
        """Returns the text that is signed."""
        before = to_base64(self.before) if self.before else _NO_HASH
        numbers = (self.size, to_base64(self.root), self.last_sequence, self.time_ns)
        return "".join(f"{line}\n" for line in (FIRST_LINE, self.origin, *numbers, before))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads a note's text.

        Raises:
            ProofError: It is no restoration.
        """
        lines = text.split("\n")
        if len(lines) != _LINES + 1 or lines[0] != FIRST_LINE:
            raise ProofError("this text restores no ledger")
        _, origin, size, root, last, time_ns, before, _ = lines
        try:
            hashed = b"" if before == _NO_HASH else base64.b64decode(before)
            found = cls(origin, int(size), base64.b64decode(root), int(last), int(time_ns), hashed)
        except ValueError as error:
            raise ProofError(f"this text restores no ledger: {error}") from error
        if found.encode() != text:
            raise ProofError("a restoration is written in one way only")
        return found


@dataclass(frozen=True, slots=True)
class Decision:
    """A restoration, and who has signed it.

    Attributes:
        restoration: What is signed.
        operators: Keys of the operators that signed.
        nodes: Raft ids of the nodes that signed: nothing came after what is left.
        missing: How many more operators have to sign it by the genesis; 0 if it is decided.
    """

    restoration: Restoration
    operators: frozenset[PublicKey]
    nodes: frozenset[int]
    missing: int

    def lacking(
        self, is_in_office: Callable[[PublicKey], object], quorum: int, roster: Membership
    ) -> int:
        """Returns how many more operators have to sign it by the state of the ledger, too.

        Args:
            is_in_office: Whether this is the key of an operator that was not revoked.
            quorum: How many operators decide.
            roster: The nodes. Once one of them has changed, only operators can decide: keys that
                nodes of the genesis had may be anybody's by now.
        """
        in_office = sum(1 for key in self.operators if is_in_office(key))
        is_by_all = self.nodes == roster.voters and not roster.number
        return max(self.missing, 0 if is_by_all else quorum - in_office)


def sign(text: str, genesis: Genesis, operator: SigningKey) -> Note:
    """Signs a restoration as an operator.

    Raises:
        ProofError: The key is none of an operator that the genesis names.
    """
    if operator.public_key not in genesis.operators:
        raise ProofError("only the operators that the genesis names can restore a ledger")
    return Note(text, (_operator_key(genesis, operator.public_key).sign(text, operator),))


def sign_end(text: str, genesis: Genesis, raft_id: int, ledger_key: SigningKey) -> Note:
    """Signs as a node that its own log has nothing after what is left, and that it has ended."""
    member = Membership.from_genesis(genesis).members[raft_id]
    return Note(text, (log_key(genesis, member).sign(text, ledger_key),))


def check(note: Note, genesis: Genesis) -> Decision:
    """Returns the restoration in a note, and who has signed it so far.

    Raises:
        ProofError: It is no restoration of this ledger, or a signature is not good.
    """
    restoration = Restoration.parse(note.text)
    if restoration.origin != origin_of(genesis):
        raise ProofError(f"the restoration is of {restoration.origin}, not {origin_of(genesis)}")
    operators = {_operator_key(genesis, key): key for key in genesis.operators}
    roster = Membership.from_genesis(genesis)
    nodes = {log_key(genesis, member): member.raft_id for member in roster.members.values()}
    signers = note.signers([*operators, *nodes])
    signed = frozenset(operators[key] for key in signers if key in operators)
    ended = frozenset(nodes[key] for key in signers if key in nodes)
    missing = 0 if ended == roster.voters else max(0, genesis.operator_quorum - len(signed))
    return Decision(restoration, signed, ended, missing)


def check_all(notes: Sequence[Note], genesis: Genesis) -> tuple[Restoration, ...]:
    """Returns the restorations of a ledger, the first one first.

    Raises:
        ProofError: One of them is not decided, or does not follow the one before it.
    """
    found: list[Restoration] = []
    before = b""
    for note in notes:
        decision = check(note, genesis)
        if decision.missing:
            raise ProofError(f"the restoration lacks signatures of operators: {decision.missing}")
        if decision.restoration.before != before:
            raise ProofError("a restoration does not follow the one before it")
        before = hash_of(note)
        found.append(decision.restoration)
    return tuple(found)


def explains(restorations: Iterable[Restoration], size: int, at_s: int) -> Restoration | None:
    """Returns the restoration that gave up the end of a log which nodes have signed; None if none.

    Args:
        restorations: Those of the ledger. Whoever trusts the answer has to know that the log of
            today has the tree that it names.
        size: Envelopes in the log that was signed.
        at_s: When nodes had that log, in seconds since 1970. What was signed after a restoration
            and is not in the log is no matter of that restoration.
    """
    found = (each for each in restorations if each.size < size and at_s <= each.time_ns // 10**9)
    return next(found, None)


def hash_of(note: Note) -> bytes:
    """Returns by what the next restoration, and the nodes, name this one."""
    return hashlib.sha256(note.text.encode()).digest()


def lineage(ledger_id: bytes, notes: Sequence[Note]) -> bytes:
    """Returns 32 bytes that all nodes of a ledger share since its last restoration.

    It is the ledger's id until there is one.
    """
    return hashlib.sha256(ledger_id + hash_of(notes[-1])).digest() if notes else ledger_id


def encode_all(notes: Sequence[Note]) -> str:
    """Returns the file `RESTORED`, the oldest note first."""
    return _BETWEEN.join(note.encode() for note in notes)


def parse_all(text: str) -> tuple[Note, ...]:
    """Reads what `encode_all` wrote; says nothing about the signatures.

    Raises:
        ProofError: It holds something else.
    """
    return tuple(Note.parse(part) for part in text.split(_BETWEEN)) if text else ()


def _operator_key(genesis: Genesis, key: PublicKey) -> NoteKey:
    return NoteKey(f"{origin_of(genesis)}/operator", KeyType.ED25519, key)
