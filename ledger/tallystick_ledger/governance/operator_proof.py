"""Operator proofs, with which nodes attest who was in office at a restore point.

    tallystick/operators/v1
    Qk3uXw0e…                       SHA-256 of the restore decision's text
    membership 7                    the number of the membership at the restore point
    node 4 9nQ2hX7c…                each voter, with its cosigner key
    quorum 2
    operator 5b1f… u0Zk1vYw… …      each operator's principal, with its unrevoked OPERATE keys

    — example.org/ledger/4559…aa42/4 …      cosigned by a majority of those voters

The voters are listed so that a node can check its own copy without a members file. Anybody else
must compare them with the membership at the restore point. Sources: format.md section 18, ADR 0031.
"""

import base64
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import PrincipalId, PublicKey, require_length, require_uint
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey, NoteSignature, to_base64
from tallystick_ledger.signing.keys import SigningKey

FIRST_LINE: Final = "tallystick/operators/v1"


@dataclass(frozen=True, slots=True)
class Signatories:
    """The operators and voters at one point of the log.

    Attributes:
        operators: The principal of each unrevoked OPERATE key.
        quorum: The number of operators that must agree.
        voters: Each voter's cosigner key, by Raft id.
        membership_number: The number of the membership that has these voters.
    """

    operators: Mapping[PublicKey, PrincipalId]
    quorum: int
    voters: Mapping[int, PublicKey]
    membership_number: int

    def __post_init__(self) -> None:
        require_uint("quorum", self.quorum, limits.MAX_OPERATORS, 1)
        require_uint("number of voters", len(self.voters), limits.MAX_LIVING_NODES, 1)
        require_uint("membership number", self.membership_number, limits.MAX_U64)
        for key in (*self.operators, *self.voters.values()):
            require_length("public key", key, limits.KEY_BYTES)
        for principal in self.operators.values():
            require_length("principal", principal, limits.ID_BYTES)

    @classmethod
    def of(
        cls, operators: Mapping[PublicKey, PrincipalId], quorum: int, membership: Membership
    ) -> Self:
        voters = {each: membership.members[each].cosigner_key for each in membership.voters}
        return cls(operators, quorum, voters, membership.number)

    @property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    @property
    def keys_by_operator(self) -> dict[PrincipalId, list[PublicKey]]:
        """Each operator's keys, with operators and keys in ascending order."""
        found = defaultdict(list)
        for key, principal in sorted(self.operators.items()):
            found[principal].append(key)
        return dict(sorted(found.items()))

    def missing_operators(self, signers: Iterable[PublicKey]) -> int:
        """Returns how many more operators must sign. Several keys of one operator count once."""
        agreeing = {self.operators[key] for key in signers if key in self.operators}
        return max(0, self.quorum - len(agreeing))

    def encode(self, decision_hash: bytes) -> str:
        """Returns the text of the proof for the restore decision with this hash."""
        lines = [FIRST_LINE, to_base64(decision_hash), f"membership {self.membership_number}"]
        lines += [f"node {each} {to_base64(key)}" for each, key in sorted(self.voters.items())]
        lines.append(f"quorum {self.quorum}")
        for principal, keys in self.keys_by_operator.items():
            lines.append(f"operator {principal.hex()} {' '.join(map(to_base64, keys))}")
        return "".join(f"{line}\n" for line in lines)

    @classmethod
    def parse(cls, text: str, decision_hash: bytes) -> Self:
        """Parses the text of a proof.

        Raises:
            ProofError: The text is invalid, is not canonical, or names another decision.
        """
        lines = text.split("\n")
        if lines[:2] != [FIRST_LINE, to_base64(decision_hash)]:
            raise ProofError("the operator proof does not belong to this restore decision")
        values = defaultdict[str, list[list[str]]](list)
        for label, *words in (line.split(" ") for line in lines[2:]):
            values[label].append(words)
        try:
            ((number,),), ((quorum,),) = values["membership"], values["quorum"]
            voters = {int(each): _decode_key(key) for each, key in values["node"]}
            operators = {
                _decode_key(key): PrincipalId(bytes.fromhex(principal))
                for principal, *keys in values["operator"]
                for key in keys
            }
            found = cls(operators, int(quorum), voters, int(number))
        except ValueError as error:
            raise ProofError(f"invalid operator proof: {error}") from error
        if found.encode(decision_hash) != text:
            raise ProofError("the operator proof is not in canonical form")
        return found

    def cosign(
        self, text: str, genesis: Genesis, raft_id: int, key: SigningKey, time_s: int
    ) -> NoteSignature:
        """Signs the text of a proof as a voter, raising `FieldError` if the key is not its own."""
        return self._note_key(genesis, raft_id).sign(text, key, time_s)

    def cosigners(self, proof: Note, genesis: Genesis) -> frozenset[int]:
        """Returns the voters that signed a proof, raising `ProofError` for an invalid signature."""
        keys = {self._note_key(genesis, raft_id): raft_id for raft_id in sorted(self.voters)}
        signers = proof.signers(keys)
        # A cosignature does not name its signer, so a key shared by two nodes counts only once.
        return frozenset({key.public_key: keys[key] for key in keys if key in signers}.values())

    def _note_key(self, genesis: Genesis, raft_id: int) -> NoteKey:
        return NoteKey(f"{origin_of(genesis)}/{raft_id}", KeyType.COSIGNATURE, self.voters[raft_id])


def _decode_key(text: str) -> PublicKey:
    return PublicKey(base64.b64decode(text))
