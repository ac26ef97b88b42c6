"""Who a node is: its keys, the ledger it belongs to, its incarnation.

Theory of operation
-------------------
A node directory is made in two steps, because the genesis names the keys of all nodes:

1. `create_seeds`, beside the TLS files that the cluster's authority issued, gives the public keys;
2. with the genesis at hand, `initialise` writes it, draws the *incarnation* and makes the store.

The incarnation is 16 random bytes that the node tells its peers on each connection, and that each
peer pins at the first one. A directory that was emptied and initialised again has another
incarnation, is refused by every peer that knew the old one, and so can neither vote nor acknowledge
under an id whose promises it has forgotten. Operators can let it come back
(admin/node_recovery.py).

| in the node's directory | what |
|---|---|
| node.toml | settings (config.py) |
| genesis.bin | the genesis' bytes |
| nodes.bin | the state's table of nodes when this one was invited, or heard of them otherwise |
| INCARNATION | 32 hexadecimal digits |
| RESTORED | the ledger's restorations, if it goes on from a back-up |
| identity/ | ca.pem, node.pem, node-key.pem; ledger.seed, cosigner.seed (32 bytes each) |
| db/ | the store |
"""

import hashlib
import os
import secrets
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.governance.restore import check_all, lineage, parse_all
from tallystick_ledger.proofs.notes import Note
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.directory_sync import sync_directory
from tallystick_node.errors import AlreadyInitialisedError, NotInitialisedError, WrongStoreError
from tallystick_node.storage import Store

IDENTITY_DIRECTORY: Final = "identity"
DATABASE_DIRECTORY: Final = "db"
GENESIS_FILE: Final = "genesis.bin"
NODES_FILE: Final = "nodes.bin"
INCARNATION_FILE: Final = "INCARNATION"
RESTORED_FILE: Final = "RESTORED"
LEDGER_SEED_FILE: Final = "ledger.seed"
COSIGNER_SEED_FILE: Final = "cosigner.seed"
# As the cluster's authority names them.
CA_CERTIFICATE_FILE: Final = "ca.pem"
CERTIFICATE_FILE: Final = "node.pem"
KEY_FILE: Final = "node-key.pem"

SEED_BYTES: Final = 32
INCARNATION_BYTES: Final = 16


def node_name(raft_id: int) -> str:
    """The name that a node's certificate carries, and that whoever dials it insists on."""
    return f"node-{raft_id}"


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """What a node is started with.

    Attributes:
        raft_id: its Raft id.
        genesis_bytes: the genesis.
        genesis: the same, decoded.
        ledger_id: its SHA-256.
        incarnation: 16 random bytes made by `initialise`; peers pin them.
        member: its entry in the ledger.
        ca_pem: who signs certificates of this cluster.
        certificate_pem: own certificate, as it was at the start (certificates.py).
        certificate_path: where a newer one may come to lie.
        key_pem: its key.
        ledger_seed: seed of the Ed25519 key that signs this node's records, 32 bytes.
        cosigner_seed: seed of its cosigner key, 32 bytes.
        restorations: of the ledger, as far as this node has lived through them.
        nodes: the state's table of nodes when it was invited; nothing for one of the genesis.
    """

    raft_id: int
    genesis_bytes: bytes = field(repr=False)
    genesis: Genesis = field(repr=False)
    ledger_id: bytes
    incarnation: bytes
    member: Member
    ca_pem: bytes = field(repr=False)
    certificate_pem: bytes = field(repr=False)
    certificate_path: Path
    key_pem: bytes = field(repr=False)
    ledger_seed: bytes = field(repr=False)
    cosigner_seed: bytes = field(repr=False)
    restorations: tuple[Note, ...] = ()
    nodes: bytes = field(default=b"", repr=False)

    @classmethod
    def load(cls, directory: Path, raft_id: int) -> Self:
        """Read a node directory that `initialise` made.

        Args:
            directory: the node's.
            raft_id: who the node is to be; its keys must be those that the ledger has for it.

        Raises:
            NotInitialisedError: a file is missing.
            WrongStoreError: files are damaged or contradict each other.
        """
        incarnation = _decode_incarnation(_read(directory / INCARNATION_FILE))
        return cls.with_incarnation(directory, raft_id, incarnation)

    @classmethod
    def with_incarnation(cls, directory: Path, raft_id: int, incarnation: bytes) -> Self:
        """The same for a directory that has none yet; see `load`."""
        genesis_bytes = _read(directory / GENESIS_FILE)
        genesis = _decode_genesis(genesis_bytes)
        keys = directory / IDENTITY_DIRECTORY
        nodes = _read_nodes(directory)
        return cls(
            raft_id=raft_id,
            genesis_bytes=genesis_bytes,
            genesis=genesis,
            ledger_id=hashlib.sha256(genesis_bytes).digest(),
            incarnation=incarnation,
            member=_checked_member(genesis, nodes, raft_id, keys),
            ca_pem=_read(keys / CA_CERTIFICATE_FILE),
            certificate_pem=_read(keys / CERTIFICATE_FILE),
            certificate_path=keys / CERTIFICATE_FILE,
            key_pem=_read(keys / KEY_FILE),
            ledger_seed=_read(keys / LEDGER_SEED_FILE),
            cosigner_seed=_read(keys / COSIGNER_SEED_FILE),
            restorations=_read_restorations(directory, genesis),
            nodes=nodes,
        )

    @property
    def lineage(self) -> bytes:
        """What this node shares with those that it talks to, 32 bytes (governance/restore.py)."""
        return lineage(self.ledger_id, self.restorations)

    @property
    def ledger_key(self) -> SigningKey:
        """The key that signs this node's records."""
        return SigningKey(self.ledger_seed)

    @property
    def cosigner_key(self) -> SigningKey:
        """The key that cosigns checkpoints."""
        return SigningKey(self.cosigner_seed)


def create_seeds(directory: Path) -> tuple[bytes, bytes]:
    """Make the seeds of a node's ledger and cosigner keys.

    Returns:
        The two public keys, 32 bytes each, for the genesis.

    Raises:
        FileExistsError: there are seeds already; they are never overwritten.
        OSError: they cannot be written.
    """
    keys = directory / IDENTITY_DIRECTORY
    keys.mkdir(mode=0o700, parents=True, exist_ok=True)
    public: list[bytes] = []
    for name in (LEDGER_SEED_FILE, COSIGNER_SEED_FILE):
        seed = secrets.token_bytes(SEED_BYTES)
        _write_new(keys / name, seed)
        public.append(bytes(SigningKey(seed).public_key))
    sync_directory(keys)
    return public[0], public[1]


def initialise(directory: Path, genesis_bytes: bytes, raft_id: int, *, nodes: bytes = b"") -> bytes:
    """Make a node of a directory that holds `identity/`: `node init`.

    Args:
        directory: the node's.
        genesis_bytes: of the ledger.
        raft_id: who the node is to be.
        nodes: the state's table of nodes, for one that joins a running ledger.

    Returns:
        The new incarnation.

    Raises:
        AlreadyInitialisedError: the directory holds a genesis, an incarnation or a store.
        NotInitialisedError: keys are missing.
        WrongStoreError: the keys are not those that the ledger has for `raft_id`.
        OSError: something cannot be written.
    """
    for name in (GENESIS_FILE, INCARNATION_FILE, DATABASE_DIRECTORY):
        if (directory / name).exists():
            raise AlreadyInitialisedError(f"{directory / name} exists: this is a node already")
    genesis = _decode_genesis(genesis_bytes)
    _checked_member(genesis, nodes, raft_id, directory / IDENTITY_DIRECTORY)
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    ledger_id = hashlib.sha256(genesis_bytes).digest()
    Store.create(directory / DATABASE_DIRECTORY, _Owner(ledger_id, raft_id, incarnation))
    _write_new(directory / GENESIS_FILE, genesis_bytes)
    if nodes:
        _write_new(directory / NODES_FILE, nodes)
    # Last: without it the node does not start.
    _write_new(directory / INCARNATION_FILE, incarnation.hex().encode() + b"\n")
    sync_directory(directory)
    return incarnation


def transport_identity(certificate_pem: bytes) -> bytes:
    """SHA-256 of the DER SubjectPublicKeyInfo of a certificate, as the genesis pins it.

    Raises:
        ValueError: not a PEM certificate.
    """
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    return hashlib.sha256(
        certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    ).digest()


@dataclass(frozen=True, slots=True)
class _Owner:
    ledger_id: bytes
    raft_id: int
    incarnation: bytes


def _checked_member(genesis: Genesis, nodes: bytes, raft_id: int, keys: Path) -> Member:
    """The node's entry in the ledger, if the keys in its directory are those."""
    place = "table of nodes" if nodes else "genesis"
    try:
        membership = Membership.from_rows(genesis, nodes)
    except (LedgerError, ValueError) as error:
        raise WrongStoreError(f"the table of nodes is damaged: {error}") from error
    listed = membership.members.get(raft_id) or membership.invited.get(raft_id)
    if listed is None:
        raise WrongStoreError(f"the {place} has no node {raft_id}")
    try:
        found = (
            transport_identity(_read(keys / CERTIFICATE_FILE)),
            bytes(SigningKey(_read(keys / LEDGER_SEED_FILE)).public_key),
            bytes(SigningKey(_read(keys / COSIGNER_SEED_FILE)).public_key),
        )
    except (LedgerError, ValueError) as error:
        raise WrongStoreError(f"the keys in {keys} are damaged: {error}") from error
    if found != (listed.transport_identity, listed.ledger_key, listed.cosigner_key):
        raise WrongStoreError(f"the keys in {keys} are not those of node {raft_id} in the {place}")
    return listed


def _decode_genesis(content: bytes) -> Genesis:
    try:
        return Genesis.decode(content)
    except LedgerError as error:
        raise WrongStoreError(f"not a genesis: {error}") from error


def _read_nodes(directory: Path) -> bytes:
    path = directory / NODES_FILE
    return path.read_bytes() if path.exists() else b""


def _read_restorations(directory: Path, genesis: Genesis) -> tuple[Note, ...]:
    path = directory / RESTORED_FILE
    if not path.exists():
        return ()
    try:
        notes = parse_all(path.read_text(encoding="utf-8"))
        check_all(notes, genesis)
    except ValueError as error:
        raise WrongStoreError(f"{path} restores nothing: {error}") from error
    return notes


def _decode_incarnation(content: bytes) -> bytes:
    try:
        incarnation = bytes.fromhex(content.decode())
    except ValueError as error:
        raise WrongStoreError("the incarnation is damaged") from error
    if len(incarnation) != INCARNATION_BYTES:
        raise WrongStoreError("the incarnation is damaged")
    return incarnation


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError as error:
        raise NotInitialisedError(
            f"{path} is missing: not a node, or one that was emptied; such a node has forgotten "
            "its vote and its log: `tallystick node recover` brings it back"
        ) from error


def _write_new(path: Path, content: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
