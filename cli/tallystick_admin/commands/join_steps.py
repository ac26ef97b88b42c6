"""The steps that joining, moving and rekeying a node share: its keys, join file and directory."""

import os
import time
from dataclasses import replace
from pathlib import Path

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import read_text, write_text
from tallystick_admin.addresses import (
    NodeAddresses,
    read_place,
    settings,
)
from tallystick_admin.agreed_membership import (
    agreed_membership,
    require_proof,
)
from tallystick_admin.bundles import CERTIFICATE_PATH, KeyRequest
from tallystick_admin.founder_profile import ProfileFiles, try_write_profile
from tallystick_cli.support.operators.provider_proofs import parse_proofs
from tallystick_cli.support.session import Session
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.records import Node, NodeDetails, NodeOperation, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.join import (
    JOINING_FILE,
    JoinFile,
)
from tallystick_node.config import CONFIG_FILE
from tallystick_node.peers.identity import (
    COSIGNER_SEED_FILE,
    IDENTITY_DIRECTORY,
    LEDGER_SEED_FILE,
    initialise,
    transport_identity,
)


def make_keys(
    file: JoinFile, directory: Path, place: NodeAddresses, operation: NodeOperation
) -> JoinFile:
    """Creates a node's keys and returns the join file with its membership record.

    The keys go to `identity/` in `directory`. `operation` is INVITE for a new node, or else CHANGE.
    """
    KeyRequest.create(directory, file.raft_id, time.time_ns(), file.authorities)
    return with_proposal(file, directory, place, operation)


def with_proposal(
    file: JoinFile, directory: Path, place: NodeAddresses, operation: NodeOperation
) -> JoinFile:
    """Returns the join file with a membership record for `place` and the keys in `directory`."""
    order = node_proposal(file.genesis.ledger_id, file.raft_id, directory, place, operation)
    return replace(
        file,
        order=order.encode(os.urandom(order.nonce_bytes)),
        certificate=(directory / CERTIFICATE_PATH).read_bytes(),
    )


def node_proposal(
    ledger_id: LedgerId,
    raft_id: int,
    directory: Path,
    place: NodeAddresses,
    operation: NodeOperation,
) -> Node:
    """Returns the membership record of the node whose keys are in `directory`."""
    ledger_key, cosigner_key = (
        SigningKey((directory / IDENTITY_DIRECTORY / name).read_bytes())
        for name in (LEDGER_SEED_FILE, COSIGNER_SEED_FILE)
    )
    details = NodeDetails.prove(
        ledger_id,
        raft_id,
        transport_identity((directory / CERTIFICATE_PATH).read_bytes()),
        (ledger_key, cosigner_key),
        f"{place.peer} {place.client}",
    )
    role = NodeRole.VOTER if operation is NodeOperation.INVITE else None
    return Node(operation, raft_id, role, details)


def initialise_joining(file: JoinFile, directory: Path) -> None:
    """Creates the store and settings of a joining node, whose keys are in `directory`."""
    initialise(directory, file.genesis.encode(), file.raft_id, nodes=file.nodes_with_invitee)
    write_text(directory / JOINING_FILE, file.text)
    write_text(directory / CONFIG_FILE, settings(file.raft_id, _places(file)))


def write_joining_profile(file: JoinFile, directory: Path, key_file: str | None) -> Path | None:
    """Writes a joining provider's client profile, and returns its folder."""
    endpoints = tuple(each.client for each in _places(file).values())
    if len(endpoints) == 2:  # the only voter cannot be confirmed by a node that has not joined yet
        endpoints = endpoints[:1]
    own = ProfileFiles(
        file.genesis.encode(), file.authorities, endpoints, parse_proofs(file.providers)
    )
    return try_write_profile(own, directory, key_file)


def _places(file: JoinFile) -> dict[int, NodeAddresses]:
    """Returns the addresses of the other nodes, as far as they are known, and then its own."""
    peers = Membership.from_rows(file.genesis, file.nodes).peers(file.raft_id).values()
    peer, client, *_ = file.details.addresses.split(" ")
    others = {
        x.raft_id: NodeAddresses(x.client_address, x.peer_address) for x in peers if x.peer_address
    }
    return others | {file.raft_id: NodeAddresses(client, peer)}


def load_ledger_info(opened: Session) -> tuple[Genesis, bytes, Membership]:
    """Returns the ledger's genesis, current CA certificates and verified membership."""
    genesis, authorities = opened.client.genesis, opened.client.proofs.authorities()
    if genesis is None or authorities is None:
        raise ConfigurationError(
            "The profile lacks a genesis file or a TLS certificate authority, and both are "
            "required.",
            advice="Add the `genesis` and `ca` settings to the profile.",
        )
    membership = agreed_membership(genesis, authorities, opened.client.endpoints)
    require_proof(opened.client, membership)
    return genesis, authorities, membership


def require_place(host: str) -> NodeAddresses:
    """Parses a node's `--host` option, or raises `InvalidArgument`."""
    place = read_place(host)
    if place is None:
        raise InvalidArgument(
            f"Invalid host: {host!r}.",
            advice="Expected a host name such as node4.example.org, or HOST:CLIENT_PORT:PEER_PORT.",
        )
    return place


def read_join_file(path: Path) -> JoinFile:
    """Reads a join file, or raises `JoiningError` if it is corrupt or has expired."""
    found = JoinFile.parse(read_text(path, error_type=InvalidArgument))
    found.require_time(time.time_ns())
    return found
