"""The members file, which proves a ledger's membership history from its genesis.

Each membership signs the change that leads to the next:

    genesis ──▶ nodes 1 2 3 ──sign──▶ "4 learns" ──▶ nodes 1 2 3 4 ──sign──▶ "4 votes" ──▶ …

Nodes join and leave, so old receipts and checkpoints are signed by different nodes than new ones.
Each membership change is a MEMBERS record. The file contains its receipt, cosigned by the
*previous* membership. Anyone who trusts the genesis can therefore determine the nodes at any log
size, offline. Changes to the TLS certificate authorities are proved the same way. Addresses are
only hints: a node must still authenticate.

The file cannot prove that there is no later change, or that no AUTHORITY record was omitted. Query
several nodes and use the longest file that extends your own. An attacker with the cosigner keys of
enough former nodes can forge a history for verifiers that have only the genesis, so removed nodes
should destroy their keys.

As in The Update Framework, the old set of keys signs the new one. Source: format.md section 19.
"""

import base64
import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Self

from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import LedgerId, SequenceNumber
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Checkpoint, Endorsement
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note, to_base64
from tallystick_ledger.records import Authority, AuthorityOperation, Members, Raw, Record, decode
from tallystick_ledger.results import Result

FORMAT: Final = "tallystick/members/v1"


def file_name(ledger_id: LedgerId) -> str:
    return f"members-{ledger_id.hex()[:16]}.json"


@dataclass(frozen=True, slots=True)
class History:
    """A ledger's membership at every log size, and its trusted certificate authorities.

    Attributes:
        genesis: The ledger's genesis, from a trusted source.
        rosters: Each membership with the log size at which it took effect, starting at 0.
        authorities: SHA-256 of the certificate of each currently trusted TLS authority. None if
            operators never named any, in which case each client configures its own.
        steps: The sequence number, resulting log size and record of each change.
    """

    genesis: Genesis
    rosters: tuple[tuple[int, Membership], ...]
    authorities: frozenset[bytes] | None = None
    steps: tuple[tuple[int, int, Record | Raw], ...] = ()

    @classmethod
    def from_genesis(cls, genesis: Genesis) -> Self:
        return cls(genesis, ((0, Membership.from_genesis(genesis)),))

    @classmethod
    def kept(cls, file: "MembersFile") -> "History":
        """Builds the membership history from an already trusted members file, without verifying its
        proofs.

        Raises:
            ProofError: The changes are inconsistent.
        """
        history: History = cls.from_genesis(file.genesis)
        for step in file.steps:
            history = history.after(decode(step.record), step.sequence, step.leaf_index + 1)
        return history

    @property
    def newest(self) -> Membership:
        return self.rosters[-1][1]

    def at(self, size: int) -> Membership:
        """Returns the membership in effect when the log had `size` envelopes."""
        return next(membership for since, membership in reversed(self.rosters) if since <= size)

    def continues(self, older: "History") -> bool:
        """Returns whether this history contains every change in `older`.

        `older` may lack changes in the middle, because AUTHORITY records are not numbered.
        """
        return set(older.steps) <= set(self.steps)

    @property
    def ended(self) -> frozenset[bytes]:
        """The certificate hashes of the certificate authorities that were removed."""
        named = [record for _, _, record in self.steps if isinstance(record, Authority)]
        return frozenset(each.certificate_hash for each in named) - (self.authorities or set())

    @property
    def authorities_by_age(self) -> list[bytes]:
        """The hashes of the trusted certificate authorities, in the order of their addition."""
        named = (x.certificate_hash for _, _, x in self.steps if isinstance(x, Authority))
        return [each for each in dict.fromkeys(named) if each in (self.authorities or ())]

    def named(self, certificates: Iterable[bytes]) -> tuple[bytes, ...]:
        """Returns the DER certificates that belong to currently trusted certificate authorities,
        without duplicates.
        """
        wanted = self.authorities or ()
        once = dict.fromkeys(certificates)
        return tuple(each for each in once if hashlib.sha256(each).digest() in wanted)

    def after(self, record: Record | Raw, sequence: SequenceNumber, size: int) -> "History":
        """Returns the history with one more MEMBERS or AUTHORITY record applied.

        `size` is the log size including the record's envelope.

        Raises:
            ProofError: The record is of another kind, or is out of order.
        """
        if self.steps and (sequence <= self.steps[-1][0] or size < self.steps[-1][1]):
            raise ProofError(
                "a membership change is out of order: its sequence number is not after the "
                "previous one"
            )
        steps = (*self.steps, (sequence, size, record))
        if isinstance(record, Members):
            rosters = (*self.rosters, (size, self.newest.after(record)))
            return replace(self, rosters=rosters, steps=steps)
        if not isinstance(record, Authority):
            raise ProofError("invalid membership change: expected a MEMBERS or AUTHORITY record")
        named, known = frozenset({record.certificate_hash}), self.authorities or frozenset()
        adds = record.operation is AuthorityOperation.ADD
        return replace(self, authorities=known | named if adds else known - named, steps=steps)

    def extended(self, steps: Iterable[SignedReceipt], quorum: int | None = None) -> "History":
        """Returns the history extended by new membership changes, verifying each against the
        membership before it.
        """
        history = self
        for step in steps:
            membership = history.newest
            needed = membership.majority if quorum is None else min(quorum, len(membership.voters))
            step.verify(self.genesis, membership).require_quorum(needed)
            if step.outcome != Result():
                raise ProofError("a membership change in the file was rejected by the ledger")
            history = history.after(decode(step.record), step.sequence, step.leaf_index + 1)
        return history

    def check(self, note: Note) -> Endorsement:
        """Verifies a checkpoint against the membership in effect at its log size.

        Raises:
            UnknownNodesError: Only unknown nodes signed it. They may have joined since.
            ProofError: See `checkpoints.check`.
        """
        membership = self.at(Checkpoint.parse(note.text).size)
        return checkpoints.check(
            note, self.genesis, membership, has_unknown=self._has_unknown(note)
        )

    def verify(self, receipt: SignedReceipt) -> Endorsement:
        """Verifies a receipt against the membership in effect at its checkpoint.

        Raises:
            UnknownNodesError, ProofError: See `check` and `SignedReceipt.verify`.
        """
        endorsement = self.check(receipt.checkpoint)
        receipt.verify(self.genesis, self.at(endorsement.checkpoint.size))
        return replace(endorsement, code=receipt.outcome.code)

    def without_strangers(self, note: Note) -> Note:
        """Returns the checkpoint with only the signatures of nodes that were members at its log
        size.

        Raises:
            ProofError: The note is not a checkpoint.
        """
        membership = self.at(Checkpoint.parse(note.text).size)
        return checkpoints.without_strangers(note, self.genesis, membership)

    def _has_unknown(self, note: Note) -> bool:
        """Returns whether a checkpoint is signed by a node that this history does not know."""
        keys = (checkpoints.log_key, checkpoints.cosigner_key)
        nodes = [node for _, membership in self.rosters for node in membership.known.values()]
        known = {key(self.genesis, node).key_id for node in nodes for key in keys}
        origin = checkpoints.origin_of(self.genesis)
        return any(
            f"{line.name}/".startswith(f"{origin}/") and line.key_id not in known
            for line in note.signatures
        )


@dataclass(frozen=True, slots=True)
class MembersFile:
    """The contents of a members file. Do not trust them before calling `verify`.

    Attributes:
        genesis: The ledger's genesis.
        steps: Receipts of all MEMBERS and AUTHORITY records that took effect, in order.
        addresses: By Raft id: the peer address, then the client addresses, separated by spaces.
        certificates: The DER certificates of the TLS authorities.
    """

    genesis: Genesis
    steps: tuple[SignedReceipt, ...] = ()
    addresses: Mapping[int, str] = field(default_factory=dict)
    certificates: tuple[bytes, ...] = ()

    def encode(self) -> str:
        content = {
            "format": FORMAT,
            "genesis": to_base64(self.genesis.encode()),
            "steps": [step.encode() for step in self.steps],
            "addresses": {str(raft_id): text for raft_id, text in self.addresses.items()},
            "certificates": [to_base64(certificate) for certificate in self.certificates],
        }
        return json.dumps(content, ensure_ascii=False, indent=1) + "\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a members file without verifying it, raising `ProofError` if malformed."""
        try:
            content = parse_json(text)
            if content["format"] != FORMAT:
                raise ProofError(f"unsupported members file format: expected {FORMAT!r}")
            return cls(
                Genesis.decode(base64.b64decode(content["genesis"], validate=True)),
                tuple(SignedReceipt.parse(step) for step in content["steps"]),
                {int(raft_id): str(each) for raft_id, each in content["addresses"].items()},
                tuple(base64.b64decode(each, validate=True) for each in content["certificates"]),
            )
        except ProofError:
            raise
        except (LedgerError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise ProofError(f"invalid members file: {error}") from error

    def verify(self, genesis: Genesis, quorum: int | None = None) -> History:
        """Verifies the file against a trusted genesis and returns the membership history.

        Args:
            genesis: The ledger's genesis, from a trusted source.
            quorum: Number of voters that must sign each change, capped at the number of voters at
                the time. None means a majority.

        Raises:
            ProofError: Verification failed.
        """
        if self.genesis != genesis:
            raise ProofError("the members file belongs to a different ledger")
        history = History.from_genesis(genesis).extended(self.steps, quorum)
        if history.named(self.certificates) != self.certificates:
            raise ProofError(
                "the members file contains a CA certificate that the operators have not approved"
            )
        return history
