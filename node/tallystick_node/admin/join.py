"""The file by which a node on another machine joins a running ledger.

Theory of operation
-------------------
One file goes from an operator to whoever runs the new node (the provider), back, and back again:

| step | who | the file then has besides |
|---|---|---|
| `tallystick node invite` | operator | the ledger, where its nodes are, and the newcomer's number |
| `tallystick node join` | provider | the order that invites this node, and its own certificate |
| `tallystick node admit` | operator | the same certificate, signed by the ledger's authority |
| the first start (`complete`) | provider | |

Keys are made by the second step and never leave the node. The order has the public ones, and proofs
that the node holds the others. Operators sign exactly these bytes. First they compare their
fingerprint with what the provider tells them. So nothing in the file is secret, and whoever finds
or changes it can at most keep the node from joining: the ledger takes a node for the order alone.
"""

import base64
import hashlib
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

import structlog

from tallystick_ledger.config.documents import parse_json
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.proofs.notes import to_base64
from tallystick_ledger.records import Node, NodeDetails, NodeOperation, NodeRole, decode
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.admin.key_backup import keep
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_good_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    GENESIS_FILE,
    IDENTITY_DIRECTORY,
    NODES_FILE,
    transport_identity,
)

FORMAT: Final = "tallystick/joining/v1"
JOINING_FILE: Final = "joining.json"
# Nodes and authorities change: later, the addresses in an invitation may lead nowhere.
VALID_NS: Final = 30 * 24 * 3600 * 1_000_000_000
# Of a fingerprint. Whoever swaps the file can try keys until theirs has the same first digits.
FINGERPRINT_DIGITS: Final = 40
FEWEST_DIGITS: Final = 16

_ORDERS: Final = (
    (NodeOperation.INVITE, NodeRole.VOTER),
    (NodeOperation.CHANGE, None),
)

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class JoinFile:
    """What the file says.

    Attributes:
        genesis: Of the ledger.
        raft_id: The newcomer's.
        until_ns: When the invitation ends.
        nodes: The state's table of nodes, with all addresses.
        authorities: Certificates of the ledger's TLS authority, PEM.
        order: The NODE record that invites the newcomer, as operators sign it; empty before `join`.
        certificate: Of the newcomer, PEM; signed by itself before `admit`.
    """

    genesis: Genesis
    raft_id: int
    until_ns: int
    nodes: bytes = field(repr=False)
    authorities: bytes = field(repr=False)
    order: bytes = field(default=b"", repr=False)
    certificate: bytes = field(default=b"", repr=False)

    @property
    def text(self) -> str:
        """As a file."""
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
        return json.dumps(content | {"checksum": _checksum(content)}, indent=1) + "\n"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads a file.

        Raises:
            JoiningError: It is something else, or damaged.
        """
        try:
            content = parse_json(text)
            is_one = content.pop("format") == FORMAT
            is_whole = content.pop("checksum") == _checksum({"format": FORMAT} | content)
            found = cls(
                Genesis.decode(_bytes(content["genesis"])),
                int(content["raft_id"]),
                int(content["until_ns"]),
                _bytes(content["nodes"]),
                content["authorities"].encode("ascii"),
                _bytes(content["order"]),
                content["certificate"].encode("ascii"),
            )
            Membership.from_rows(found.genesis, found.nodes)
        except (LedgerError, ValueError, LookupError, TypeError, AttributeError) as error:
            raise JoiningError(
                "this is no invitation to join a ledger, or it was damaged on its way"
            ) from error
        if not is_one or not is_whole:
            raise JoiningError("the invitation was damaged on its way: have it sent again")
        return found

    def require_time(self, now_ns: int) -> None:
        """Raises JoiningError if the invitation has ended."""
        if now_ns > self.until_ns:
            raise JoiningError("the invitation has ended: ask an operator for a new one")

    @property
    def record(self) -> Node:
        """The order: it invites the node of the file, or gives it other keys.

        Raises:
            JoiningError: It does something else. Nobody should sign that unseen.
        """
        try:
            found = decode(self.order)
        except (LedgerError, ValueError) as error:
            raise JoiningError("nobody has answered this invitation yet") from error
        if isinstance(found, Node) and found.details is not None:
            for operation, role in _ORDERS:
                if found == Node(operation, self.raft_id, role, found.details):
                    return found
        raise JoiningError(f"the order in it does not invite node {self.raft_id}")

    @property
    def details(self) -> NodeDetails:
        """What the order says of the node; raises what `record` does."""
        details = self.record.details
        if details is None:
            raise JoiningError("the order in it says nothing of the node")
        return details

    @property
    def is_new(self) -> bool:
        """Whether the node joins, and does not only get other keys."""
        return self.record.operation is NodeOperation.INVITE

    @property
    def fingerprint(self) -> str:
        """Names the order, as `tallystick proposal list` does."""
        return hashlib.sha256(self.order).hexdigest()[:FINGERPRINT_DIGITS]

    @property
    def nodes_with_newcomer(self) -> bytes:
        """The table of nodes as it is once the order has taken effect."""
        details = self.details
        if self.raft_id in Membership.from_rows(self.genesis, self.nodes).known:
            return self.nodes
        row = NodeRow.new(self.raft_id, NodeRole.INVITED, details.keys, details.addresses)
        return self.nodes + row.encode()


def complete(directory: Path) -> None:
    """Makes a node of a directory with which a provider has joined; does nothing to all others.

    Raises:
        JoiningError: No operator has admitted the node yet, or the file is that of another one.
        OSError: Something cannot be written.
    """
    path = directory / JOINING_FILE
    if not path.exists():
        return
    joining = JoinFile.parse(path.read_text(encoding="utf-8", errors="replace"))
    keys = directory / IDENTITY_DIRECTORY
    own = transport_identity((keys / CERTIFICATE_FILE).read_bytes())
    is_same = joining.genesis.encode() == (directory / GENESIS_FILE).read_bytes()
    if not is_same or joining.details.keys.transport_identity != own:
        raise JoiningError(f"{path} is that of another node")
    authorities = (keys / CA_CERTIFICATE_FILE).read_bytes()
    if not is_good_certificate(joining.certificate, own, authorities):
        raise JoiningError(
            f"no operator has admitted this node yet: send {path} to one, and put the file that "
            "comes back in its place"
        )
    replace_file(directory / NODES_FILE, joining.nodes_with_newcomer)
    replace_file(keys / CERTIFICATE_FILE, joining.certificate)
    path.unlink()
    try:
        keep(directory)
    except OSError as error:  # a service may write only into its own directory
        _log.warning("the copy of the node's keys lacks its certificate", why=str(error))


def _checksum(content: dict[str, object]) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()


def _bytes(text: str) -> bytes:
    return base64.b64decode(text, validate=True)
