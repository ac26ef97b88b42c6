"""The members file: who the nodes of a ledger were at each size of its log, from the genesis on.

    genesis ──▶ nodes 1 2 3 ──sign──▶ "4 learns" ──▶ nodes 1 2 3 4 ──sign──▶ "4 votes" ──▶ …

Nodes join and leave, so receipts and checkpoints of another year are signed by other nodes than
those of today. Each step to the next configuration is a MEMBERS record. The file has its receipt,
whose checkpoint nodes of the configuration *before* have cosigned. So whoever trusts the genesis
learns the nodes of every size, and needs neither a node nor a network for it. The TLS authorities
come along in the same way. Addresses are hints: who answers there has to prove who it is.

What the file cannot say: that there is no later step, and that no AUTHORITY was left out. Ask
several nodes, and take the longest file that continues the one you have. Whoever has the cosigner
keys of enough former nodes can make another past for readers who have only the genesis; removed
nodes should destroy their keys.

The idea is that of The Update Framework: a new set of keys is signed by the old one.
Source: format.md section 19.
"""

import base64
import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Self

from tallystick_ledger.config.documents import parse_json
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import LedgerId, SequenceNumber
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Checkpoint, Endorsement
from tallystick_ledger.proofs.notes import Note, to_base64
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Authority, AuthorityOperation, Members, Raw, Record, decode
from tallystick_ledger.results import Result

FORMAT: Final = "tallystick/members/v1"


def file_name(ledger_id: LedgerId) -> str:
    """Returns how the file is called beside a profile, in a back-up and in a node's directory."""
    return f"members-{ledger_id.hex()[:16]}.json"


@dataclass(frozen=True, slots=True)
class History:
    """The nodes of a ledger at each size of its log, as far as a members file says.

    Attributes:
        genesis: Of the ledger, from a source that the reader trusts.
        rosters: Each with the size of the log from which on it holds; the first from 0 on.
        authorities: SHA-256 of the certificates of the TLS authorities that clients trust now.
            None if operators have never named any: then it is for each client to know.
        steps: Sequence number of each, the size of the log from its envelope on, and its record.
    """

    genesis: Genesis
    rosters: tuple[tuple[int, Membership], ...]
    authorities: frozenset[bytes] | None = None
    steps: tuple[tuple[int, int, Record | Raw], ...] = ()

    @classmethod
    def from_genesis(cls, genesis: Genesis) -> Self:
        """Returns the history of a ledger whose nodes have never changed."""
        return cls(genesis, ((0, Membership.from_genesis(genesis)),))

    @classmethod
    def kept(cls, file: "MembersFile") -> "History":
        """Returns what a file says that was verified before it was kept: looks at no signature.

        Raises:
            ProofError: Its steps make no sense.
        """
        history: History = cls.from_genesis(file.genesis)
        for step in file.steps:
            history = history.after(decode(step.record), step.sequence, step.leaf_index + 1)
        return history

    @property
    def newest(self) -> Membership:
        """The last roster that the file knows."""
        return self.rosters[-1][1]

    def at(self, size: int) -> Membership:
        """Returns who the nodes were when the log had so many envelopes."""
        return next(membership for since, membership in reversed(self.rosters) if since <= size)

    def continues(self, older: "History") -> bool:
        """Whether this one has all steps that the older one knows.

        The older one may lack steps in between: AUTHORITY has no number that would show it.
        """
        return set(older.steps) <= set(self.steps)

    @property
    def ended(self) -> frozenset[bytes]:
        """SHA-256 of the certificates of TLS authorities that nobody should trust any longer."""
        named = [record for _, _, record in self.steps if isinstance(record, Authority)]
        return frozenset(each.certificate_hash for each in named) - (self.authorities or set())

    def named(self, certificates: Iterable[bytes]) -> tuple[bytes, ...]:
        """Returns those of these certificates, DER, by which operators want clients to go."""
        wanted = self.authorities or ()
        once = dict.fromkeys(certificates)
        return tuple(each for each in once if hashlib.sha256(each).digest() in wanted)

    def after(self, record: Record | Raw, sequence: SequenceNumber, size: int) -> "History":
        """Returns the history with one step more.

        Args:
            record: MEMBERS or AUTHORITY.
            sequence: Its sequence number.
            size: Of the log from its envelope on.

        Raises:
            ProofError: It is another record, or does not follow.
        """
        if self.steps and (sequence <= self.steps[-1][0] or size < self.steps[-1][1]):
            raise ProofError("a step stands in the wrong place")
        steps = (*self.steps, (sequence, size, record))
        if isinstance(record, Members):
            rosters = (*self.rosters, (size, self.newest.after(record)))
            return replace(self, rosters=rosters, steps=steps)
        if not isinstance(record, Authority):
            raise ProofError("a step changes neither nodes nor authorities")
        named, known = frozenset({record.certificate_hash}), self.authorities or frozenset()
        adds = record.operation is AuthorityOperation.ADD
        return replace(self, authorities=known | named if adds else known - named, steps=steps)

    def extended(self, steps: Iterable[SignedReceipt], quorum: int | None = None) -> "History":
        """Checks further steps, each by the nodes before it; see `MembersFile.verify`."""
        history = self
        for step in steps:
            membership = history.newest
            needed = membership.majority if quorum is None else min(quorum, len(membership.voters))
            step.verify(self.genesis, membership).require(needed)
            if step.outcome != Result():
                raise ProofError("a step was refused")
            history = history.after(decode(step.record), step.sequence, step.leaf_index + 1)
        return history

    def check(self, note: Note) -> Endorsement:
        """Returns the checkpoint in a note, and which nodes of that size of the log signed it.

        Raises:
            UnknownNodesError: None did that this history knows, but others that may have joined.
            ProofError: As `checkpoints.check`.
        """
        membership = self.at(Checkpoint.parse(note.text).size)
        return checkpoints.check(
            note, self.genesis, membership, has_unknown=self._has_unknown(note)
        )

    def verify(self, receipt: SignedReceipt) -> Endorsement:
        """Checks all that a receipt claims, by the nodes of that size of the log.

        Raises:
            UnknownNodesError, ProofError: As `check`, and `SignedReceipt.verify`.
        """
        endorsement = self.check(receipt.checkpoint)
        receipt.verify(self.genesis, self.at(endorsement.checkpoint.size))
        return endorsement

    def without_strangers(self, note: Note) -> Note:
        """Returns the note with the lines of keys of that size of the log only.

        Raises:
            ProofError: It is about no checkpoint.
        """
        membership = self.at(Checkpoint.parse(note.text).size)
        return checkpoints.without_strangers(note, self.genesis, membership)

    def _has_unknown(self, note: Note) -> bool:
        """Whether lines are in the name of this ledger, by keys that it did not have so far."""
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
    """What a node hands out, and a client keeps. Do not rely on it before `verify`.

    Attributes:
        genesis: Of the ledger.
        steps: Receipts of all its MEMBERS and AUTHORITY records that took effect, in order.
        addresses: By Raft id: that for other nodes, then those for clients, separated by spaces.
        certificates: Of the TLS authorities, DER.
    """

    genesis: Genesis
    steps: tuple[SignedReceipt, ...] = ()
    addresses: Mapping[int, str] = field(default_factory=dict)
    certificates: tuple[bytes, ...] = ()

    def encode(self) -> str:
        """Returns the file's text."""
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
        """Reads a file's shape; says nothing about what it claims.

        Raises:
            ProofError: It is none.
        """
        try:
            content = parse_json(text)
            if content["format"] != FORMAT:
                raise ProofError(f"a members file begins with {FORMAT!r}")
            return cls(
                Genesis.decode(base64.b64decode(content["genesis"], validate=True)),
                tuple(SignedReceipt.parse(step) for step in content["steps"]),
                {int(raft_id): str(each) for raft_id, each in content["addresses"].items()},
                tuple(base64.b64decode(each, validate=True) for each in content["certificates"]),
            )
        except ProofError:
            raise
        except (LedgerError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise ProofError(f"no members file: {error}") from error

    def verify(self, genesis: Genesis, quorum: int | None = None) -> History:
        """Checks each step by the nodes before it.

        Args:
            genesis: Of the ledger, from a source that the reader trusts.
            quorum: How many voters of a configuration have to sign the next one; None for a
                majority. Never more than there were.

        Raises:
            ProofError: Something is not as it says.
        """
        if self.genesis != genesis:
            raise ProofError("the members file is of another ledger")
        history = History.from_genesis(genesis).extended(self.steps, quorum)
        if history.named(self.certificates) != self.certificates:
            raise ProofError("operators have not named one of the TLS authorities")
        return history
