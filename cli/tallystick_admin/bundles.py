"""The files that set up a new ledger's nodes on their hosts: key requests and bundles.

A bundle is a ZIP file with the files of a key backup. If the node's founder generated the keys and
sent a key request, the bundle has no private keys.

A bundle never contains a store or an incarnation, so unpacking it cannot overwrite a log or a vote.
Each installation gets a new incarnation, and starts as a possibly stale replica, which does not
vote before it has reached every peer (tallystick_node/consensus/stale_replica.py). Any peer that
knew an earlier installation therefore rejects a second one before it can vote.
"""

import hashlib
import io
import json
import shutil
import stat
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from cryptography import x509

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import read_key_file
from tallystick.texts.text_files import read_json
from tallystick_admin import pki
from tallystick_cli.support.operators.provider_proofs import FILE_NAME as PROOFS_FILE
from tallystick_cli.support.operators.provider_proofs import (
    ProviderProof,
    encode_proofs,
    parse_proofs,
)
from tallystick_ledger.config.toml_json_parsing import parse_toml
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import NO_ID, PrincipalId, PublicKey
from tallystick_ledger.signing.keys import SigningKey, is_acceptable_key, is_valid_signature
from tallystick_node.admin.join import FINGERPRINT_DIGITS
from tallystick_node.admin.key_backup import KEPT_FILES
from tallystick_node.config import CONFIG_FILE
from tallystick_node.consensus.stale_replica import mark_copy
from tallystick_node.directory_sync import is_unused, replace_file
from tallystick_node.errors import AlreadyInitialisedError, NotInitialisedError, WrongStoreError
from tallystick_node.peers.certificates import is_issued_by, is_valid_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
    KEY_FILE,
    LEDGER_SEED_FILE,
    NODES_FILE,
    create_seeds,
    initialise,
)
from tallystick_proto.durable_files import sync_directory

REQUEST_FILE: Final = "request.json"
CA_PATH: Final = f"{IDENTITY_DIRECTORY}/{CA_CERTIFICATE_FILE}"
CERTIFICATE_PATH: Final = f"{IDENTITY_DIRECTORY}/{CERTIFICATE_FILE}"
_KEY_PATH: Final = f"{IDENTITY_DIRECTORY}/{KEY_FILE}"
_REQUEST_FORMAT: Final = "tallystick/key-request/v1"
_OPERATOR_CONTEXT: Final = b"tallystick/key-request/operator/v1"
# A bundle and each file in it are a few kB.
_MAX_BYTES: Final = 1 << 20
# What reading a damaged or foreign archive can raise.
_UNREADABLE: Final = (
    zipfile.BadZipFile,
    zlib.error,
    EOFError,
    RuntimeError,
    LedgerError,
    LookupError,
    TypeError,
    ValueError,
)


@dataclass(frozen=True, slots=True)
class KeyRequest:
    """A founding node's public keys. `certificate` is self-signed, in PEM format.

    `operator_key` is the founder's key as an operator, if it wants to be one. `operator_signature`
    is the ledger key's signature of it, so that nobody can add a key to a request in transit.
    `proofs` has the founder's proof that it runs this node, if it had its operator key at hand.
    """

    raft_id: int
    certificate: bytes
    ledger_key: bytes
    cosigner_key: bytes
    operator_key: PublicKey | None = None
    operator_signature: bytes = b""
    proofs: Sequence[ProviderProof] = ()

    @classmethod
    def create(cls, directory: Path, raft_id: int, now_ns: int, authorities: bytes = b"") -> Self:
        """Generates a node's private keys in `directory`, and returns the request for them.

        Raises:
            OSError: The directory has keys already, or cannot be written.
        """
        credentials = pki.create_certificate_request(
            raft_id, authorities=authorities, now_ns=now_ns
        )
        pki.write_node_credentials(directory / IDENTITY_DIRECTORY, credentials)
        return cls(raft_id, credentials.certificate_pem, *create_seeds(directory))

    def with_operator(self, key: PublicKey, directory: Path) -> Self:
        """Returns the request with an operator key, signed by the node in `directory`."""
        signature = _ledger_key(directory).sign(_OPERATOR_CONTEXT + key)
        return replace(self, operator_key=key, operator_signature=signature)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads a request file, or raises `InvalidArgument`."""
        content = read_json(path, error_type=InvalidArgument)
        try:
            operator = content.get("operator_key")
            found = cls(
                int(content["raft_id"]),
                content["certificate"].encode("ascii"),
                bytes.fromhex(content["ledger_key"]),
                bytes.fromhex(content["cosigner_key"]),
                None if operator is None else PublicKey(bytes.fromhex(operator)),
                bytes.fromhex(content.get("operator_signature", "")),
                parse_proofs([content.get("provider")]),
            )
            pem = found.certificate
            (certificate,) = x509.load_pem_x509_certificates(pem)
            is_own = pki.certificate_hosts(pem) == [pki.node_name(found.raft_id)]
            is_sound = is_issued_by(certificate, certificate) and all(
                is_acceptable_key(key)
                for key in (found.cosigner_key, found.operator_key)
                if key is not None
            )
            is_signed = found.operator_key is None or is_valid_signature(
                found.ledger_key, _OPERATOR_CONTEXT + found.operator_key, found.operator_signature
            )
            if content["format"] != _REQUEST_FORMAT or not (is_own and is_sound and is_signed):
                raise ValueError(path)
        except (AttributeError, LookupError, OverflowError, TypeError, ValueError) as error:
            raise InvalidArgument(
                f"{path} is not a key request, or it was corrupted in transit.",
                advice=f"Pass the {REQUEST_FILE} that `tallystick node request` wrote.",
            ) from error
        return found

    @property
    def text(self) -> str:
        content = {
            "format": _REQUEST_FORMAT,
            "raft_id": self.raft_id,
            "certificate": self.certificate.decode("ascii"),
            "ledger_key": self.ledger_key.hex(),
            "cosigner_key": self.cosigner_key.hex(),
        }
        if self.operator_key is not None:
            content["operator_key"] = self.operator_key.hex()
            content["operator_signature"] = self.operator_signature.hex()
        for each in self.proofs:
            content["provider"] = each.text
        return json.dumps(content, indent=1) + "\n"

    @property
    def keys(self) -> set[bytes]:
        keys = {pki.transport_identity(self.certificate), self.ledger_key, self.cosigner_key}
        return keys if self.operator_key is None else keys | {self.operator_key}

    @property
    def genesis_node(self) -> GenesisNode:
        return GenesisNode(
            self.raft_id,
            pki.transport_identity(self.certificate),
            PublicKey(self.ledger_key),
            PublicKey(self.cosigner_key),
        )


@dataclass(frozen=True, slots=True)
class Bundle:
    """The files of one node, by their paths in the node's directory.

    `proofs` verify themselves, so the fingerprint leaves them out.
    """

    files: Mapping[str, bytes] = field(repr=False)
    proofs: Sequence[ProviderProof] = ()

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads a bundle, ignoring all entries that a key backup would not have.

        Raises:
            InvalidArgument: The file is not a bundle, or is damaged.
            OSError: The file cannot be read.
        """
        with path.open("rb") as file:
            content = io.BytesIO(file.read(_MAX_BYTES))
        try:
            with zipfile.ZipFile(content) as archive:
                names = [name for name in KEPT_FILES if name in archive.namelist()]
                found = cls({name: archive.open(name).read(_MAX_BYTES) for name in names})
                if PROOFS_FILE in archive.namelist():
                    texts = json.loads(archive.open(PROOFS_FILE).read(_MAX_BYTES))
                    found = replace(found, proofs=parse_proofs(texts))
            certificate = found.files[CERTIFICATE_PATH]
            listed = Membership.from_genesis(found.genesis).members[found.raft_id]
            if not is_valid_certificate(
                certificate, listed.transport_identity, found.files[CA_PATH]
            ):
                raise ValueError(path)
        except _UNREADABLE as error:
            raise InvalidArgument(
                f"{path} is not a node bundle, or it was corrupted in transit.",
                advice="Pass a file such as node-1.zip that `tallystick prepare` wrote.",
            ) from error
        return found

    def encode(self) -> bytes:
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w") as archive:
            proofs = {PROOFS_FILE: encode_proofs(self.proofs).encode()} if self.proofs else {}
            for name, data in {**self.files, **proofs}.items():
                entry = zipfile.ZipInfo(name)
                entry.external_attr = (stat.S_IFREG | 0o600) << 16
                archive.writestr(entry, data)
        return content.getvalue()

    @property
    def genesis(self) -> Genesis:
        return Genesis.decode(self.files[GENESIS_FILE])

    @property
    def raft_id(self) -> int:
        raft_id: int = parse_toml(self.files[CONFIG_FILE].decode())["raft_id"]
        return raft_id

    @property
    def has_keys(self) -> bool:
        return _KEY_PATH in self.files

    @property
    def fingerprint(self) -> str:
        """A hash of all files, which the sender and the receiver can compare."""
        hashes = {name: hashlib.sha256(data).hexdigest() for name, data in self.files.items()}
        listing = json.dumps(hashes, sort_keys=True).encode()
        return hashlib.sha256(listing).hexdigest()[:FINGERPRINT_DIGITS]

    def unpack(self, directory: Path, *names: str) -> None:
        """Writes the named files, which only their owner can read, or raises `OSError`."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in names:
            (directory / name).parent.mkdir(mode=0o700, exist_ok=True)
            replace_file(directory / name, self.files[name], is_private=True)

    def install(self, directory: Path) -> None:
        """Creates the node in an unused directory, or in the one that has its private keys.

        An interrupted installation can be repeated with the same bundle.

        Raises:
            NodeError: The directory holds a node or other files, or lacks the node's keys.
            OSError: A file cannot be written.
        """
        # The settings get their name last, so an interrupted installation has never started.
        settings = directory / f"{CONFIG_FILE}.{self.fingerprint}"
        if settings.exists():
            remove_unused_store(directory)
        else:
            self._require_suitable(directory)
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(settings, self.files[CONFIG_FILE], is_private=True)
        if self.has_keys:
            self.unpack(directory, *(n for n in self.files if n.startswith(IDENTITY_DIRECTORY)))
        try:
            initialise(directory, self.files[GENESIS_FILE], self.raft_id)
        except WrongStoreError:  # the genesis does not list the directory's keys
            settings.unlink()
            raise
        mark_copy(directory)
        self.unpack(directory, CA_PATH, CERTIFICATE_PATH)
        settings.rename(directory / CONFIG_FILE)
        sync_directory(directory)

    def _require_suitable(self, directory: Path) -> None:
        for name in (INCARNATION_FILE, DATABASE_DIRECTORY, GENESIS_FILE, CONFIG_FILE):
            if (directory / name).exists():
                raise AlreadyInitialisedError(
                    f"{directory / name} exists: a node is already installed there, and a bundle "
                    "never replaces its data"
                )
        if self.has_keys and not is_unused(directory):
            raise WrongStoreError(f"{directory} is not empty: a node needs its own directory")
        if not self.has_keys and not (directory / _KEY_PATH).exists():
            raise NotInitialisedError(
                f"neither the bundle nor {directory} has the keys of node {self.raft_id}: pass "
                "the directory that `tallystick node request` created"
            )


def remove_unused_store(directory: Path) -> None:
    """Removes what an interrupted installation has written, before any node has used it."""
    shutil.rmtree(directory / DATABASE_DIRECTORY, ignore_errors=True)
    for name in (INCARNATION_FILE, GENESIS_FILE, NODES_FILE):
        (directory / name).unlink(missing_ok=True)


def prove_provider(raft_id: int, directory: Path, key_file: Path) -> ProviderProof:
    """Signs that the operator with this key runs the node whose keys are in `directory`.

    Raises:
        ConfigurationError: The operator key cannot sign here.
    """
    operator = read_key_file(key_file).signer(PrincipalId(NO_ID)).key
    return ProviderProof.sign(raft_id, _ledger_key(directory), operator)


def _ledger_key(directory: Path) -> SigningKey:
    return SigningKey((directory / IDENTITY_DIRECTORY / LEDGER_SEED_FILE).read_bytes())
