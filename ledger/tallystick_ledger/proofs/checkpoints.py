"""Signed checkpoints: nodes state what the log tree was at one size.

    example.org/ledger/4559…aa42        origin: that of the genesis, and the ledger id
    20852163                            envelopes in the log
    CsUYapGGPo4dkMgIAUqom/Xajj7h2f…     root of the tree over them

    — example.org/ledger/4559…aa42 …    signed by the ledger key of a node that published it
    — example.org/ledger/4559…aa42/1 …  cosigned by each node whose own tree has that root

Every node computes the tree from its own log. The holder of a checkpoint that all have cosigned
knows that no node can show anybody another past, unless every one of them lies. Which cosignatures
are enough is for each reader to say: see `Endorsement.require`.

Sources: C2SP tlog-checkpoint and tlog-cosignature; format.md section 16.
"""

import base64
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.errors import FieldError, ProofError, UnknownNodesError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import require_length, require_uint
from tallystick_ledger.proofs.merkle import EMPTY_ROOT
from tallystick_ledger.proofs.notes import KeyType, Note, NoteKey, to_base64
from tallystick_ledger.signing.keys import SigningKey

_LINES: Final = 3
_STAMP_BYTES: Final = 8  # before a cosignature
_NS_PER_S: Final = 1_000_000_000


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The log tree at one size.

    Attributes:
        origin: Of which ledger, see `origin_of`.
        size: Leaves.
        root: 32 bytes.
    """

    origin: str
    size: int
    root: bytes

    def __post_init__(self) -> None:
        """Raises FieldError for a value out of range."""
        require_uint("tree size", self.size, limits.MAX_U64)
        require_length("tree root", self.root, limits.HASH_BYTES)

    def encode(self) -> str:
        """Returns the text that is signed."""
        return f"{self.origin}\n{self.size}\n{to_base64(self.root)}\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads a note's text.

        Raises:
            ProofError: It is no checkpoint, or has more lines than these nodes sign.
        """
        lines = text.split("\n")
        if len(lines) != _LINES + 1:
            raise ProofError("a checkpoint has three lines")
        try:
            checkpoint = cls(lines[0], int(lines[1]), base64.b64decode(lines[2]))
        except ValueError as error:
            raise ProofError(f"no checkpoint: {error}") from error
        if checkpoint.encode() != text:
            raise ProofError("a checkpoint's size and root are written in one way only")
        if not checkpoint.size and checkpoint.root != EMPTY_ROOT:
            raise ProofError("an empty tree has another root")
        return checkpoint


@dataclass(frozen=True, slots=True)
class Endorsement:
    """A checkpoint, and the nodes that signed it.

    Attributes:
        checkpoint: What is signed.
        publishers: Raft ids of the nodes whose ledger key signed it; at least one.
        cosigners: Raft ids of the nodes whose own tree has that root.
        node_count: Voters that the ledger had then.
        has_unknown: Whether the note has lines of this ledger by keys that the reader does not know
            (`History.check`): nodes may have joined.
    """

    checkpoint: Checkpoint
    publishers: frozenset[int]
    cosigners: frozenset[int]
    node_count: int
    has_unknown: bool = False

    def require(self, quorum: int | None = None) -> None:
        """Requires enough cosignatures.

        Args:
            quorum: Number of nodes that must cosign; None for all that the ledger had then. With
                fewer than all, as many as twice the quorum less the count can together show
                somebody else another log.

        Raises:
            UnknownNodesError: Fewer have cosigned, and others that may have joined.
            ProofError: Fewer have cosigned.
        """
        needed = self.node_count if quorum is None else quorum
        if len(self.cosigners) < needed:
            raise _lack(self.has_unknown)(
                f"{len(self.cosigners)} of {self.node_count} nodes have cosigned the checkpoint, "
                f"{needed} are required"
            )


def origin_of(genesis: Genesis) -> str:
    """Returns the first line of all checkpoints of a ledger."""
    return f"{genesis.origin}/{genesis.ledger_id.hex()}"


def log_key(genesis: Genesis, node: GenesisNode) -> NoteKey:
    """Returns the key by which a node publishes checkpoints."""
    return NoteKey(origin_of(genesis), KeyType.ED25519, node.ledger_key)


def cosigner_key(genesis: Genesis, node: GenesisNode) -> NoteKey:
    """Returns the key by which a node cosigns checkpoints."""
    name = f"{origin_of(genesis)}/{node.raft_id}"
    return NoteKey(name, KeyType.COSIGNATURE, node.cosigner_key)


def policy(genesis: Genesis, quorum: int | None = None) -> str:
    """Returns the C2SP tlog-policy of a ledger's nodes, for other verifiers.

    Args:
        genesis: Of the ledger.
        quorum: How many nodes have to cosign; None for all.
    """
    nodes = Membership.from_genesis(genesis).members.values()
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
    """Signs what a node's own tree is at a size, as publisher and as cosigner.

    Args:
        genesis: Of the ledger.
        node: The node that signs.
        signing_keys: Its ledger key and its cosigner key.
        tree: Leaves and root.
        log_time_ns: Timestamp of the block that the tree ends with: then it had this size.

    Raises:
        FieldError: A key is not the node's.
    """
    text = Checkpoint(origin_of(genesis), *tree).encode()
    ledger_key, own_cosigner_key = signing_keys
    published = log_key(genesis, node).sign(text, ledger_key)
    time_s = log_time_ns // _NS_PER_S
    cosigned = cosigner_key(genesis, node).sign(text, own_cosigner_key, time_s)
    return Note(text, (published, cosigned))


def without_strangers(note: Note, genesis: Genesis, roster: Membership | None = None) -> Note:
    """Returns the note with the lines of the ledger's own keys only.

    Keep notes from others in this form: they may come with any number of lines of unknown keys.

    Args:
        note: By anybody.
        genesis: Of the ledger.
        roster: Its nodes; None for those of the genesis.
    """
    nodes = (roster or Membership.from_genesis(genesis)).members.values()
    known = [key(genesis, node) for node in nodes for key in (log_key, cosigner_key)]
    ids = {(key.name, key.key_id) for key in known}
    own = tuple(line for line in note.signatures if (line.name, line.key_id) in ids)
    return Note(note.text, own)


def signed_at_s(note: Note, genesis: Genesis, roster: Membership | None = None) -> int:
    """Returns when the nodes had the log that a note is about, by its cosignatures; 0 if unknown.

    That is the time of the last block in it, in seconds since 1970. Call `check` before, with the
    same nodes.
    """
    nodes = (roster or Membership.from_genesis(genesis)).members.values()
    ids = {cosigner_key(genesis, node).key_id for node in nodes}
    stamps = [line.blob[:_STAMP_BYTES] for line in note.signatures if line.key_id in ids]
    return max((int.from_bytes(stamp, "big") for stamp in stamps), default=0)


def merged(notes: Iterable[Note]) -> Note:
    """Returns one note with the signatures of all these notes.

    Raises:
        FieldError: Their texts differ: somebody has another tree, or they are of different sizes.
    """
    first, *rest = notes
    for other in rest:
        if other.text != first.text:
            raise FieldError("these notes are not about the same")
        first = first.with_signatures(other.signatures)
    return first


def _lack(has_unknown: bool) -> type[ProofError]:
    """Returns the error for signatures that are missing."""
    return UnknownNodesError if has_unknown else ProofError


def check(
    note: Note, genesis: Genesis, roster: Membership | None = None, *, has_unknown: bool = False
) -> Endorsement:
    """Returns the checkpoint in a note, and the nodes that signed it.

    Args:
        note: By anybody.
        genesis: Of the ledger.
        roster: The nodes at that size of the log; None for those of the genesis. Only voters count,
            as a learner may still lack most of the log.
        has_unknown: See `Endorsement`.

    Raises:
        UnknownNodesError: No node that is known has published it, but one that is not.
        ProofError: It is no checkpoint of this ledger, a node's signature is not good, or no node
            has published it.
    """
    checkpoint = Checkpoint.parse(note.text)
    if checkpoint.origin != origin_of(genesis):
        raise ProofError(f"the checkpoint is of {checkpoint.origin}, not {origin_of(genesis)}")
    asked = roster or Membership.from_genesis(genesis)
    nodes = [asked.members[raft_id] for raft_id in sorted(asked.voters)]
    publishers = {log_key(genesis, node): node.raft_id for node in nodes}
    cosigners = {cosigner_key(genesis, node): node.raft_id for node in nodes}
    signers = note.signers([*publishers, *cosigners])
    published = frozenset(publishers[key] for key in signers if key in publishers)
    if not published:
        raise _lack(has_unknown)("no node of the ledger has signed the checkpoint")
    # A cosignature does not say whose it is: one key that stands for two nodes is one cosigner.
    cosigned = {key.public_key: cosigners[key] for key in signers if key in cosigners}
    cosigning = frozenset(cosigned.values())
    return Endorsement(checkpoint, published, cosigning, len(nodes), has_unknown)
