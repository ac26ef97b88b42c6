"""What operators sign besides a restore decision: its absent nodes, and a known later end.

Each such term is one more signature line of the decision, whose key name spells out the term:

    — example.org/ledger/4559…aa42/nodes/1,2/absent/3 …
    — example.org/ledger/4559…aa42/later-end/40/72 …

The signature covers the term and the decision's hash. Verifiers that know no terms ignore these
lines, as they ignore every unknown key. Sources: format.md section 18, ADR 0015.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey, NoteSignature, to_base64
from tallystick_ledger.signing.keys import SigningKey

FIRST_LINE: Final = "tallystick/restore-term/v1"
_NUMBER: Final = "[1-9][0-9]{0,19}"
_NUMBERS: Final = f"{_NUMBER}(?:,{_NUMBER})*"
_NODE_LIST: Final = re.compile(f"nodes/({_NUMBERS})/absent/({_NUMBERS})")
_LATER_END: Final = re.compile(f"later-end/({_NUMBER})/({_NUMBER})")


@dataclass(frozen=True, slots=True)
class NodeList:
    """The Raft ids of the nodes that take part in a restore, and of those that do not."""

    participants: frozenset[int]
    absent: frozenset[int]

    @classmethod
    def without(cls, absent: Iterable[int], membership: Membership) -> Self:
        named = frozenset(absent)
        return cls(frozenset(membership.members) - named, named)

    def fits(self, membership: Membership) -> bool:
        """Returns whether it names each member once, and a majority of the voters takes part."""
        return (
            self == self.without(self.absent, membership)
            and self.absent <= {*membership.members, *membership.invited}
            and membership.can_lose(self.absent)
        )

    def encode(self) -> str:
        return f"nodes/{_encode_ids(self.participants)}/absent/{_encode_ids(self.absent)}"


@dataclass(frozen=True, slots=True, order=True)
class LaterEnd:
    """A number of envelopes and a record that the log had reached, beyond a restore point."""

    size: int
    last_sequence: int

    def encode(self) -> str:
        return f"later-end/{self.size}/{self.last_sequence}"


def node_lists(decision: Note) -> list[NodeList]:
    """Returns the distinct node lists of a decision in order, without verifying them."""
    found = {NodeList(*map(_decode_ids, each)) for each in _values(decision, _NODE_LIST)}
    return sorted(found, key=NodeList.encode)


def later_ends(decision: Note) -> list[LaterEnd]:
    """Returns the later ends that a decision's signers have noted, without verifying them."""
    return [LaterEnd(*map(int, each)) for each in _values(decision, _LATER_END)]


def with_only(decision: Note, nodes: NodeList) -> Note:
    """Returns a decision without the signatures of any other node list."""

    def is_other(term: str) -> bool:
        return term != nodes.encode() and _NODE_LIST.fullmatch(term) is not None

    kept = (each for each in decision.signatures if not is_other(_term_of(decision, each)))
    return replace(decision, signatures=tuple(kept))


def sign_term(decision: Note, term: NodeList | LaterEnd, operator: SigningKey) -> Note:
    """Returns a decision with an operator's signature of a term."""
    key = _note_key(decision, term, operator.public_key)
    return decision.with_signatures([key.sign(_signed_text(decision, term), operator)])


def list_signers(
    decision: Note, nodes: NodeList, keys: Iterable[PublicKey]
) -> frozenset[PublicKey]:
    """Returns those of the operator keys that have validly signed a decision's node list."""
    text, found = _signed_text(decision, nodes), set[PublicKey]()
    known = [_note_key(decision, nodes, each) for each in keys]
    for line in decision.signatures:
        with suppress(ProofError):  # signing again must make up for a damaged line
            found.update(each.public_key for each in Note(text, (line,)).signers(known))
    return frozenset(found)


def _signed_text(decision: Note, term: NodeList | LaterEnd) -> str:
    decision_hash = hashlib.sha256(decision.text.encode()).digest()
    return f"{FIRST_LINE}\n{to_base64(decision_hash)}\n{term.encode()}\n"


def _note_key(decision: Note, term: NodeList | LaterEnd, key: PublicKey) -> NoteKey:
    return NoteKey(_name_prefix(decision) + term.encode(), KeyType.ED25519, key)


def _name_prefix(decision: Note) -> str:
    """Returns the decision's origin line and a slash."""
    return decision.text.partition("\n")[2].partition("\n")[0] + "/"


def _term_of(decision: Note, line: NoteSignature) -> str:
    prefix = _name_prefix(decision)
    return line.name.removeprefix(prefix) if line.name.startswith(prefix) else ""


def _values(decision: Note, pattern: re.Pattern[str]) -> Iterator[tuple[str, ...]]:
    for line in decision.signatures:
        if found := pattern.fullmatch(_term_of(decision, line)):
            yield found.groups()


def _encode_ids(raft_ids: Iterable[int]) -> str:
    return ",".join(map(str, sorted(raft_ids)))


def _decode_ids(text: str) -> frozenset[int]:
    return frozenset(map(int, text.split(",")))
