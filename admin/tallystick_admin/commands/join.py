"""Creates a joining node's keys and directory, and has `node invite`, `join` and `remove`.

`node request` and `node install` (newcomer.py) use the same steps as `invite` and `join`, and also
make the provider an operator. Operators approve either file with `node admit` (admit.py).
"""

import os
import time
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.support.formatting import moment
from tallystick.cli.support.group import Group
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import Report
from tallystick.cli.support.proposals import propose
from tallystick.cli.support.provider_proofs import parse_proofs
from tallystick.cli.support.session import Session
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import read_text, write_text
from tallystick_admin import pki
from tallystick_admin.agreed_membership import (
    agreed_membership,
    require_proof,
)
from tallystick_admin.commands.addresses import (
    NodeAddresses,
    read_place,
    settings,
)
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.founder_profile import ProfileFiles, profile_facts, try_write_profile
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.limits import MAX_RAFT_ID
from tallystick_ledger.records import Node, NodeDetails, NodeOperation, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.join import (
    JOINING_FILE,
    VALID_NS,
    JoinFile,
)
from tallystick_node.admin.key_backup import try_back_up_keys
from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import is_unused
from tallystick_node.errors import JoiningError
from tallystick_node.peers.identity import (
    CERTIFICATE_FILE,
    COSIGNER_SEED_FILE,
    IDENTITY_DIRECTORY,
    LEDGER_SEED_FILE,
    create_seeds,
    initialise,
    transport_identity,
)


def invite(
    options: Options,
    file: Annotated[Path, typer.Argument(help="Invitation file to write. It contains no secrets.")],
    raft_id: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=MAX_RAFT_ID,
            help="Raft ID of the new node. Default: the next ID that has never been used.",
        ),
    ] = None,
) -> None:
    """Write an invitation for a new node, to be used with `node join`.

    The invitation grants nothing by itself: the node joins only after operators approve its keys
    with `node admit`. To admit a provider with its operator key, use `node request` instead.
    """
    with command_errors(file), options.session() as opened:
        genesis, authorities, membership = load_ledger_info(opened)
        wanted = raft_id or max(membership.known) + 1
        if wanted in membership.known:
            raise JoiningError(f"Raft ID {wanted} is or was in use, and IDs cannot be reused")
        until_ns = time.time_ns() + VALID_NS
        invitation = JoinFile(genesis, wanted, until_ns, membership.rows, authorities)
        write_text(file, invitation.text, replace=False)
    options.report(
        {"file": str(file), "raft_id": wanted, "until_ns": until_ns},
        f"{file} invites node {wanted} until {moment(TimestampNs(until_ns))}. Send it to whoever "
        "runs that node.",
    )


def join(
    invitation: Annotated[Path, typer.Argument(help="Invitation file received from an operator.")],
    directory: Annotated[
        Path, typer.Argument(help="Directory for the new node. It must be empty or missing.")
    ],
    host: Annotated[
        str,
        typer.Option(
            help="Address at which other nodes and clients reach this node: a host such as "
            "node4.example.org, or HOST:CLIENT_PORT:PEER_PORT.",
        ),
    ],
    as_json: Annotated[
        bool, typer.Option("--json", help="Print the result as one JSON object.")
    ] = False,
) -> None:
    """Create a new node, with its own keys, from an invitation to a running ledger.

    Send the resulting join file to an operator, replace it with the approved file that you get
    back, and start the node.
    """
    with command_errors(invitation):
        found, place = read_join_file(invitation), require_place(host)
        if found.order:
            raise JoiningError(
                f"this invitation was already used to join as node {found.raft_id}: ask an "
                "operator for a new invitation"
            )
        if not is_unused(directory):
            raise JoiningError(f"{directory} is not empty: each node needs its own directory")
        answer = _init_node(found, directory, place)
        _, advice = try_back_up_keys(directory)
        profile = write_joining_profile(answer, directory, None)
    path = directory / JOINING_FILE
    Report(
        {
            "raft_id": found.raft_id,
            "file": str(path),
            "fingerprint": answer.fingerprint,
            "profile": profile and str(profile),
        },
        f"Send {path} to an operator, and share the fingerprint over a separate channel, such as "
        "by telephone. Replace the file with the one that you get back, and start the node. If the "
        f"other nodes have an [archive] section, first copy it into {directory / CONFIG_FILE}.",
        [
            ("ledger", found.genesis.ledger_id.hex()),
            ("fingerprint", answer.fingerprint),
            *profile_facts(profile),
        ],
    ).print(as_json=as_json)
    if not as_json:
        typer.echo(advice, err=True)


def remove(
    options: Options,
    raft_id: Annotated[
        int, typer.Argument(min=1, max=MAX_RAFT_ID, help="Raft ID of the node to remove.")
    ],
) -> None:
    """Permanently remove a node from the cluster. The node then shuts itself down.

    Its provider keeps its operator keys. `tallystick provider remove` revokes those too.
    """
    with options.session(sends=True) as opened:
        group = Group.read(opened.client)
        for warning in group.removal_warnings(raft_id):
            typer.echo(f"Warning: {warning}", err=True)
        signed = propose(opened, [Node(NodeOperation.REMOVE, raft_id)])
        if not signed.receipt.missing_signatures:
            group = Group.after_removal(opened.client, raft_id)
    done = group.describe_removal(raft_id)
    options.signed(signed.receipt, done, signed.facts, raft_id=raft_id)


def make_keys(
    file: JoinFile, directory: Path, place: NodeAddresses, operation: NodeOperation
) -> JoinFile:
    """Creates a node's keys and returns the join file with its membership record.

    The keys go to `identity/` in `directory`. `operation` is INVITE for a new node, or else CHANGE.
    """
    credentials = pki.create_certificate_request(
        file.raft_id, authorities=file.authorities, now_ns=time.time_ns()
    )
    pki.write_node_credentials(directory / IDENTITY_DIRECTORY, credentials)
    create_seeds(directory)
    return with_proposal(file, directory, place, operation)


def with_proposal(
    file: JoinFile, directory: Path, place: NodeAddresses, operation: NodeOperation
) -> JoinFile:
    """Returns the join file with a membership record for `place` and the keys in `directory`."""
    keys = directory / IDENTITY_DIRECTORY
    certificate = (keys / CERTIFICATE_FILE).read_bytes()
    ledger_key, cosigner_key = (
        SigningKey((keys / name).read_bytes()) for name in (LEDGER_SEED_FILE, COSIGNER_SEED_FILE)
    )
    details = NodeDetails.prove(
        file.genesis.ledger_id,
        file.raft_id,
        transport_identity(certificate),
        (ledger_key, cosigner_key),
        f"{place.peer} {place.client}",
    )
    role = NodeRole.VOTER if operation is NodeOperation.INVITE else None
    order = Node(operation, file.raft_id, role, details)
    return replace(file, order=order.encode(os.urandom(order.nonce_bytes)), certificate=certificate)


def _init_node(invitation: JoinFile, directory: Path, place: NodeAddresses) -> JoinFile:
    """Initialises a new node's directory and returns its completed join file."""
    answer = make_keys(invitation, directory, place, NodeOperation.INVITE)
    initialise_joining(answer, directory)
    return answer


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


def load_ledger_info(
    opened: Session, *, to_change: bool = True
) -> tuple[Genesis, bytes, Membership]:
    """Returns the ledger's genesis, current CA certificates and verified membership."""
    genesis, authorities = opened.client.genesis, opened.client.proofs.authorities()
    if genesis is None or authorities is None:
        raise ConfigurationError(
            "The profile lacks a genesis file or a TLS certificate authority, and both are "
            "required.",
            advice="Add the `genesis` and `ca` settings to the profile.",
        )
    membership = agreed_membership(
        genesis, authorities, opened.client.endpoints, to_change=to_change
    )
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
