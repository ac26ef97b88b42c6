"""Signs and verifies checkpoints, the signed tree heads of the ledger's log.

A checkpoint is a signed note:

    example.org/ledger/4559…aa42        origin: the genesis origin and the ledger id
    20852163                            number of envelopes in the log
    CsUYapGGPo4dkMgIAUqom/Xajj7h2f…     their Merkle root

    — example.org/ledger/4559…aa42 …    signed by the ledger key of a publishing node
    — example.org/ledger/4559…aa42/1 …  cosigned by each node whose own tree has that root

Every node computes the tree from its own log. If all nodes have cosigned a checkpoint, a
conflicting history is possible only if all of them collude. Each verifier chooses how many
cosignatures it requires: see `Endorsement.require`.

Sources: C2SP tlog-checkpoint and tlog-cosignature; format.md section 16.
"""

import base64
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import FieldError, ProofError, RefusedRecordError, UnknownNodesError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import NS_PER_S, require_length, require_uint
from tallystick_ledger.proofs.merkle import EMPTY_ROOT
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey, to_base64
from tallystick_ledger.signing.keys import SigningKey

_LINES: Final = 3
_STAMP_BYTES: Final = 8  # the timestamp that precedes a cosignature


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The log's identifier (its "origin"), size and Merkle root at one point in time.

    See `origin_of` for the origin. `size` is the number of leaves.
    """

    origin: str
    size: int
    root: bytes

    def __post_init__(self) -> None:
        require_uint("tree size", self.size, limits.MAX_U64)
        require_length("tree root", self.root, limits.HASH_BYTES)

    def encode(self) -> str:
        """Returns the three-line text that nodes sign."""
        return f"{self.origin}\n{self.size}\n{to_base64(self.root)}\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a checkpoint, raising `ProofError` if it is invalid or not canonical.

        Extension lines are not supported.
        """
        lines = text.split("\n")
        if len(lines) != _LINES + 1:
            raise ProofError("invalid checkpoint: expected exactly three lines")
        try:
            checkpoint = cls(lines[0], int(lines[1]), base64.b64decode(lines[2]))
        except ValueError as error:
            raise ProofError(f"invalid checkpoint: {error}") from error
        if checkpoint.encode() != text:
            raise ProofError("the checkpoint's size or root is not in canonical form")
        if not checkpoint.size and checkpoint.root != EMPTY_ROOT:
            raise ProofError("invalid checkpoint: wrong root for an empty tree")
        return checkpoint


@dataclass(frozen=True, slots=True)
class Endorsement:
    """A checkpoint with the nodes whose signatures on it were verified.

    Attributes:
        checkpoint: The signed checkpoint.
        publishers: Raft ids of the nodes whose ledger key signed it. Never empty.
        cosigners: Raft ids of the nodes that cosigned it.
        node_count: Number of voters at the checkpoint's log size.
        has_unknown: Whether the note also has signatures for this ledger from unknown keys, which
            suggests that nodes have joined. See `History.check`.
        code: For a receipt, the result of its record.
    """

    checkpoint: Checkpoint
    publishers: frozenset[int]
    cosigners: frozenset[int]
    node_count: int
    has_unknown: bool = False
    code: Code = Code.OK

    def require(self, quorum: int | None = None) -> None:
        """Like `require_quorum`, and also requires that a receipt's record was executed.

        Raises:
            ProofError: Too few nodes cosigned.
            RefusedRecordError: Enough nodes cosigned, and the ledger refused the record.
        """
        self.require_quorum(quorum)
        if self.code is not Code.OK:
            raise RefusedRecordError(self.code)

    def require_quorum(self, quorum: int | None = None) -> None:
        """Raises `ProofError` unless at least `quorum` voters signed the checkpoint. `quorum`
        defaults to all voters.

        With a smaller quorum, `2 * quorum - node_count` colluding nodes are enough to present a
        conflicting log.

        Raises:
            UnknownNodesError: Too few known nodes cosigned, but unknown nodes did.
            ProofError: Too few nodes cosigned.
        """
        needed = self.node_count if quorum is None else quorum
        if len(self.cosigners) < needed:
            raise _missing_signatures_error(self.has_unknown)(
                f"{len(self.cosigners)} of {self.node_count} nodes have cosigned the checkpoint, "
                f"{needed} are required"
            )


def origin_of(genesis: Genesis) -> str:
    """Returns the origin line that identifies a ledger in its checkpoints."""
    return f"{genesis.origin}/{genesis.ledger_id.hex()}"


def log_key(genesis: Genesis, node: GenesisNode) -> NoteKey:
    """Returns the public key that verifies a node's checkpoint signatures made in the C2SP "log"
    role.
    """
    return NoteKey(origin_of(genesis), KeyType.ED25519, node.ledger_key)


def cosigner_key(genesis: Genesis, node: GenesisNode) -> NoteKey:
    """Returns the public key that verifies a node's timestamped checkpoint cosignatures (the C2SP
    "witness" role).
    """
    name = f"{origin_of(genesis)}/{node.raft_id}"
    return NoteKey(name, KeyType.COSIGNATURE, node.cosigner_key)


def policy(genesis: Genesis, quorum: int | None = None, roster: Membership | None = None) -> str:
    """Returns a C2SP tlog-policy for the voters of a membership, for third-party verifiers.

    `quorum` is the number of nodes that must cosign, or None for all. `roster` defaults to the
    genesis nodes.
    """
    roster = roster or Membership.from_genesis(genesis)
    nodes = [roster.members[raft_id] for raft_id in sorted(roster.voters)]
    witnesses = [f"node-{node.raft_id}" for node in nodes]
    lines = [f"log {log_key(genesis, node).encode()}" for node in nodes]
    lines += [
        f"witness {name} {cosigner_key(genesis, node).encode()}"
        for name, node in zip(witnesses, nodes, strict=True)
    ]
    needed = len(witnesses) if quorum is None else quorum
    lines += [f"group nodes {needed} {' '.join(witnesses)}", "quorum nodes"]
    return "\n".join(lines) + "\n"


def sign(
    genesis: Genesis,
    node: GenesisNode,
    signing_keys: tuple[SigningKey, SigningKey],
    tree: tuple[int, bytes],
    log_time_ns: int,
) -> Note:
    """Signs a checkpoint with both of a node's keys, adding a C2SP log signature and a timestamped
    cosignature.

    `signing_keys` is (ledger key, cosigner key), `tree` is (size, root), and `log_time_ns` is the
    timestamp of the last block in the tree.

    Raises:
        FieldError: A key does not belong to the node.
    """
    text = Checkpoint(origin_of(genesis), *tree).encode()
    ledger_key, own_cosigner_key = signing_keys
    published = log_key(genesis, node).sign(text, ledger_key)
    time_s = log_time_ns // NS_PER_S
    cosigned = cosigner_key(genesis, node).sign(text, own_cosigner_key, time_s)
    return Note(text, (published, cosigned))


def without_strangers(note: Note, genesis: Genesis, roster: Membership | None = None) -> Note:
    """Returns the checkpoint with only the signatures of the given members.

    Use this before storing an untrusted note, which may carry any number of unknown signatures.
    `roster` defaults to the genesis nodes.
    """
    nodes = (roster or Membership.from_genesis(genesis)).members.values()
    known = [key(genesis, node) for node in nodes for key in (log_key, cosigner_key)]
    ids = {(key.name, key.key_id) for key in known}
    own = tuple(line for line in note.signatures if (line.name, line.key_id) in ids)
    return Note(note.text, own)


def signed_at_s(note: Note, genesis: Genesis, roster: Membership | None = None) -> int:
    """Returns the latest cosignature timestamp in Unix seconds, or 0 if there is none.

    This is the time of the last block in the checkpoint. Call `check` first, with the same
    membership.
    """
    membership = roster or Membership.from_genesis(genesis)
    return max(cosignature_times_s(note, genesis, membership), default=0)


def cosignature_times_s(note: Note, genesis: Genesis, membership: Membership) -> set[int]:
    """Returns the times in the members' cosignatures. Honest nodes all sign the same time.

    Call `check` first, with the same membership.
    """
    keys = (cosigner_key(genesis, node) for node in membership.members.values())
    known = {(key.name, key.key_id) for key in keys}
    lines = (line for line in note.signatures if (line.name, line.key_id) in known)
    return {int.from_bytes(line.blob[:_STAMP_BYTES], "big") for line in lines}


def merged(notes: Iterable[Note]) -> Note:
    """Combines the signatures of several copies of the same checkpoint.

    Raises:
        FieldError: The checkpoints differ in size or root.
    """
    first, *rest = notes
    for other in rest:
        if other.text != first.text:
            raise FieldError("cannot merge the signatures of different checkpoints")
        first = first.with_signatures(other.signatures)
    return first


def _missing_signatures_error(has_unknown: bool) -> type[ProofError]:
    """Returns the exception class to raise when signatures are missing."""
    return UnknownNodesError if has_unknown else ProofError


def check(
    note: Note, genesis: Genesis, roster: Membership | None = None, *, has_unknown: bool = False
) -> Endorsement:
    """Verifies a checkpoint's signatures and returns which voters signed it.

    Args:
        note: The untrusted signed checkpoint.
        genesis: The ledger's genesis.
        roster: The membership at that log size, or None for the genesis nodes. Only voters count,
            since a learner may lack most of the log.
        has_unknown: See `Endorsement`.

    Raises:
        UnknownNodesError: Only unknown nodes published the checkpoint.
        ProofError: The note is not a checkpoint of this ledger, a signature is invalid, or no node
            published it.
    """
    checkpoint = Checkpoint.parse(note.text)
    if checkpoint.origin != origin_of(genesis):
        raise ProofError(
            f"the checkpoint is for ledger {checkpoint.origin}, expected {origin_of(genesis)}"
        )
    asked = roster or Membership.from_genesis(genesis)
    nodes = [asked.members[raft_id] for raft_id in sorted(asked.voters)]
    publishers = {log_key(genesis, node): node.raft_id for node in nodes}
    cosigners = {cosigner_key(genesis, node): node.raft_id for node in nodes}
    signers = note.signers([*publishers, *cosigners])
    published = frozenset(publishers[key] for key in signers if key in publishers)
    if not published:
        raise _missing_signatures_error(has_unknown)(
            "no node of the ledger has signed the checkpoint"
        )
    # A cosignature does not name its signer, so a key shared by two nodes counts only once.
    cosigned = {key.public_key: cosigners[key] for key in signers if key in cosigners}
    cosigning = frozenset(cosigned.values())
    return Endorsement(checkpoint, published, cosigning, len(nodes), has_unknown)
