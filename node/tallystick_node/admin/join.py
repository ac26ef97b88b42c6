"""The join file, which carries the data needed to add a node to a ledger.

The file travels from the provider that runs the new node to the operators, and back:

| command | run by | adds to the file |
|---|---|---|
| `tallystick node request` | provider | the genesis, the proposals, a self-signed certificate |
| `tallystick node admit` | operators | the nodes, the CAs, and the certificate, signed by a CA |
| `tallystick node install` (`complete_join`) | provider | |

The released `node invite` and `node join` do the first step together, without an operator key. The
node's first start then does the last step.

The first step generates the keys, and the private keys never leave the node. The proposals contain
the public keys and proofs of possession. Operators confirm their fingerprint with the provider and
then sign exactly those bytes. The file therefore holds no secrets, and the ledger admits a node on
the signed proposal alone. An attacker who reads or modifies the file can at most prevent the node
from joining.
"""

import base64
import hashlib
import json
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

import structlog

from tallystick_ledger.config.toml_json_parsing import parse_json
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import joined_operator_principal
from tallystick_ledger.proofs.signed_notes import to_base64
from tallystick_ledger.records import (
    Node,
    NodeDetails,
    NodeOperation,
    NodeRole,
    Principal,
    PrincipalType,
    decode,
)
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    GENESIS_FILE,
    IDENTITY_DIRECTORY,
    NODES_FILE,
    RESTORED_FILE,
    transport_identity,
)

FORMAT: Final = "tallystick/joining/v1"
JOINING_FILE: Final = "joining.json"
# Invitations expire because the nodes' addresses and the CAs can change.
VALID_NS: Final = 30 * 24 * 3600 * 1_000_000_000
# Fingerprint lengths. An attacker who swaps the file could brute-force a short prefix.
FINGERPRINT_DIGITS: Final = 40
FEWEST_DIGITS: Final = 16

_ORDERS: Final = (
    (NodeOperation.INVITE, NodeRole.VOTER),
    (NodeOperation.CHANGE, None),
)

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class JoinFile:
    """The contents of a join file.

    Attributes:
        genesis: The ledger's genesis.
        raft_id: The Raft id of the joining node.
        until_ns: When the invitation expires.
        nodes: The ledger's node table, with all addresses.
        authorities: The ledger's CA certificates, in PEM format.
        order: The proposed NODE record that operators sign. Empty before `join`.
        certificate: The joining node's PEM certificate. Self-signed before `admit`.
        restorations: The ledger's RESTORED file, if any, from `admit`. Peers reject a node that
            lacks it.
        former_certificate: An existing node's current certificate. Its extra host names, such as a
            load balancer's, are carried over to the new one.
        operator_order: The proposed PRINCIPAL record that makes the provider an operator, if any.
        providers: The signed proofs of which operator runs which node, as text.
    """

    genesis: Genesis
    raft_id: int
    until_ns: int
    nodes: bytes = field(repr=False)
    authorities: bytes = field(repr=False)
    order: bytes = field(default=b"", repr=False)
    certificate: bytes = field(default=b"", repr=False)
    restorations: bytes = field(default=b"", repr=False)
    former_certificate: bytes = field(default=b"", repr=False)
    operator_order: bytes = field(default=b"", repr=False)
    providers: tuple[str, ...] = field(default=(), repr=False)

    @property
    def text(self) -> str:
        """The join file serialized as JSON, with a checksum."""
        content: dict[str, object] = {
            "format": FORMAT,
            "ledger": self.genesis.ledger_id.hex(),
            "raft_id": self.raft_id,
            "until_ns": self.until_ns,
            "genesis": to_base64(self.genesis.encode()),
            "nodes": to_base64(self.nodes),
            "authorities": self.authorities.decode("ascii"),
            "order": to_base64(self.order),
            "certificate": self.certificate.decode("ascii"),
        }
        if self.restorations:
            content["restorations"] = to_base64(self.restorations)
        if self.former_certificate:
            content["former_certificate"] = self.former_certificate.decode("ascii")
        if self.operator_order:
            content["operator_order"] = to_base64(self.operator_order)
        if self.providers:
            content["providers"] = self.providers
        return json.dumps(content | {"checksum": _checksum(content)}, indent=1) + "\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a join file, raising JoiningError if it is malformed or corrupt."""
        try:
            content = parse_json(text)
            is_one = content.pop("format") == FORMAT
            is_whole = content.pop("checksum") == _checksum({"format": FORMAT} | content)
            found = cls(
                Genesis.decode(_decode_bytes(content["genesis"])),
                int(content["raft_id"]),
                int(content["until_ns"]),
                _decode_bytes(content["nodes"]),
                content["authorities"].encode("ascii"),
                _decode_bytes(content["order"]),
                content["certificate"].encode("ascii"),
                _decode_bytes(content.get("restorations", "")),
                content.get("former_certificate", "").encode("ascii"),
                _decode_bytes(content.get("operator_order", "")),
                tuple(map(str, content.get("providers", ()))),
            )
            Membership.from_rows(found.genesis, found.nodes)
        except (LedgerError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise JoiningError(
                "invalid join file: it is not an invitation, or it was corrupted in transit"
            ) from error
        if not is_one or not is_whole:
            raise JoiningError(
                "the invitation was corrupted in transit: ask for it to be sent again"
            )
        return found

    def require_time(self, now_ns: int) -> None:
        if now_ns > self.until_ns:
            raise JoiningError("the invitation has expired: start again with a new request")

    @property
    def record(self) -> Node:
        """The proposed NODE record, which invites the node or changes its keys.

        Raises:
            JoiningError: The record does anything else, so operators must not sign it unreviewed.
        """
        try:
            found = decode(self.order)
        except (LedgerError, ValueError) as error:
            raise JoiningError(
                "the invitation has no proposal yet: the new node must run `tallystick node "
                "join` first"
            ) from error
        if isinstance(found, Node) and found.details is not None:
            for operation, role in _ORDERS:
                if found == Node(operation, self.raft_id, role, found.details):
                    return found
        raise JoiningError(f"the proposal in the join file does not invite node {self.raft_id}")

    @property
    def details(self) -> NodeDetails:
        """The joining node's keys and addresses. Raises the same errors as `record`."""
        details = self.record.details
        if details is None:
            raise JoiningError(
                "the proposal in the join file is missing the node's keys and addresses"
            )
        return details

    @property
    def is_new(self) -> bool:
        """Whether the file invites a new node rather than changing an existing one."""
        return self.record.operation is NodeOperation.INVITE

    @property
    def operator(self) -> Principal | None:
        """The proposed PRINCIPAL record that makes the provider an operator, if any.

        Raises:
            JoiningError: The record does anything else, or accompanies an existing node's change.
        """
        if not self.operator_order:
            return None
        with suppress(LedgerError, ValueError):
            found = decode(self.operator_order)
            if (
                isinstance(found, Principal)
                and found.principal_type is PrincipalType.OPERATOR
                and found.principal == joined_operator_principal(self.genesis.ledger_id, found.key)
                and found.encode() == self.operator_order
                and self.is_new
            ):
                return found
        raise JoiningError("the second proposal in the join file does not add a new operator")

    @property
    def fingerprint(self) -> str:
        """A hash of the proposals. Without an operator, `tallystick proposal list` shows it too."""
        return hashlib.sha256(self.order + self.operator_order).hexdigest()[:FINGERPRINT_DIGITS]

    @property
    def approval_fingerprint(self) -> str:
        """A hash of the whole file, which the provider confirms before it trusts the CAs in it."""
        return hashlib.sha256(self.text.encode()).hexdigest()[:FINGERPRINT_DIGITS]

    @property
    def nodes_with_invitee(self) -> bytes:
        """The node table, plus an INVITED row for the joining node if it is not listed yet."""
        details = self.details
        if self.raft_id in Membership.from_rows(self.genesis, self.nodes).known:
            return self.nodes
        row = NodeRow.new(self.raft_id, NodeRole.INVITED, details.keys, details.addresses)
        return self.nodes + row.encode()


def matches_fingerprint(typed: str, fingerprint: str) -> bool:
    """Returns whether `typed` is a prefix of the fingerprint with at least `FEWEST_DIGITS`."""
    digits = typed.strip().lower()
    return len(digits) >= FEWEST_DIGITS and fingerprint.startswith(digits)


def complete_join(directory: Path) -> None:
    """Installs the certificate and node table from a join file, if one is present.

    Raises:
        JoiningError: No operator has admitted the node yet, or the file is for a different node.
        OSError: A file cannot be written.
    """
    path = directory / JOINING_FILE
    if not path.exists():
        return
    joining = JoinFile.parse(path.read_text(encoding="utf-8", errors="replace"))
    keys = directory / IDENTITY_DIRECTORY
    own = transport_identity((keys / CERTIFICATE_FILE).read_bytes())
    is_same = joining.genesis.encode() == (directory / GENESIS_FILE).read_bytes()
    if not is_same or joining.details.keys.transport_identity != own:
        raise JoiningError(f"{path} belongs to a different node")
    authorities = (keys / CA_CERTIFICATE_FILE).read_bytes()
    if not is_valid_certificate(joining.certificate, own, authorities):
        raise JoiningError(
            f"this node has not been admitted yet: send {path} to an operator, and replace it "
            "with the file that they return. If the CA was replaced after the invitation, also "
            f"copy the operator's ca.pem to {keys}"
        )
    if joining.restorations:
        replace_file(directory / RESTORED_FILE, joining.restorations)
    replace_file(directory / NODES_FILE, joining.nodes_with_invitee)
    replace_file(keys / CERTIFICATE_FILE, joining.certificate)
    path.unlink()
    try:
        back_up_keys(directory)
    except OSError as error:  # a system service may be restricted to its own directory
        _log.warning("the key backup lacks the node's certificate", why=str(error))


def _checksum(content: dict[str, object]) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def _decode_bytes(text: str) -> bytes:
    return base64.b64decode(text, validate=True)
