"""The `node invite`, `join`, `admit` and `remove` commands for membership changes.

One file travels from an operator to the new node's administrator, back to the operator, and back
again (tallystick_node/admin/join.py). Because others could tamper with it, the membership record,
the fingerprint and the requested certificate names are checked before an operator signs.
"""

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

import typer

from tallystick import Receipt
from tallystick.cli.support.formatting import moment
from tallystick.cli.support.options import Options, approval_message
from tallystick.cli.support.output import Report
from tallystick.cli.support.session import Session
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import load_profile
from tallystick.texts.text_files import read_text, write_text
from tallystick.transport.node_pool import require_address
from tallystick_admin import pki
from tallystick_admin.agreed_membership import (
    agreed_membership,
    agreed_restorations,
    has_recorded_address,
    require_proof,
)
from tallystick_admin.certificates import Nodes
from tallystick_admin.commands.addresses import (
    NodeAddresses,
    is_loopback,
    parse_host,
    read_place,
    settings,
)
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import find_authority
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.limits import MAX_RAFT_ID
from tallystick_ledger.records import Node, NodeDetails, NodeKeys, NodeOperation, NodeRole
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.join import (
    FEWEST_DIGITS,
    JOINING_FILE,
    VALID_NS,
    JoinFile,
    matches_fingerprint,
)
from tallystick_node.admin.key_backup import try_back_up_keys
from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import is_unused
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_valid_certificate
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
    with `node admit`.
    """
    with command_errors(file), options.session() as opened:
        genesis, authorities, membership = load_ledger_info(options, opened)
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
    path = directory / JOINING_FILE
    Report(
        {"raft_id": found.raft_id, "file": str(path), "fingerprint": answer.fingerprint},
        f"Send {path} to an operator, and share the fingerprint over a separate channel, such as "
        "by telephone. Replace the file with the one that you get back, and start the node. If the "
        f"other nodes have an [archive] section, first copy it into {directory / CONFIG_FILE}.",
        [("ledger", found.genesis.ledger_id.hex()), ("fingerprint", answer.fingerprint)],
    ).print(as_json=as_json)
    if not as_json:
        typer.echo(advice, err=True)


def admit(
    options: Options,
    file: Annotated[
        Path,
        typer.Argument(help="File written by `tallystick node join`, `node rekey` or `node move`."),
    ],
    fingerprint: Annotated[
        str,
        typer.Argument(
            help="Fingerprint of the join file, obtained separately from the node's "
            f"administrator. At least {FEWEST_DIGITS} digits."
        ),
    ],
    authority: Annotated[
        Path | None,
        typer.Option(
            help="Directory of the ledger's certificate authority. Default: next to the profile."
        ),
    ] = None,
    rekey: Annotated[
        int | None,
        typer.Option(
            help="Raft ID of the existing node whose keys are being replaced. Omit it for a new "
            "node."
        ),
    ] = None,
    move: Annotated[
        int | None, typer.Option(help="Raft ID of the existing node that gets a new address.")
    ] = None,
    shared_host: Annotated[
        bool,
        typer.Option(
            "--shared-host",
            help="Allow a host name that another node also has, as behind one NAT address. "
            "Clients then cannot tell the two nodes apart by that name.",
        ),
    ] = False,
) -> None:
    """Approve a new node, or a node's new keys or address, as an operator.

    The command adds the node's certificate to the file, which you then send back.

    If several operators must approve, the others also run this command, or `tallystick proposal
    sign`.
    """
    approval = sign(
        options, file, fingerprint, authority, rekey=rekey, move=move, shared_host=shared_host
    )
    raft_id, addresses = approval.file.raft_id, approval.file.details.addresses
    done, todo = f"at {addresses} may join", f"Send {file} back to the node's administrator."
    if move:
        done = f"moves to {addresses}"
    elif approval.is_delivered:
        done = "gets new keys"
        todo = (
            f"The node has its certificate. If it does not switch keys by itself, send {file} back."
        )
    elif rekey:
        done, todo = "gets new keys", f"{todo} Until then, the other nodes reject the node."
    options.report(
        {
            "raft_id": raft_id,
            "addresses": addresses,
            "missing_signatures": approval.missing,
            **({"delivered": approval.is_delivered} if rekey else {}),
        },
        f"{approval_message(approval.missing, f'Node {raft_id} {done}.')} {todo}",
        [("certificate for", ", ".join(pki.certificate_hosts(approval.file.certificate)))],
    )


def remove(
    options: Options,
    raft_id: Annotated[
        int, typer.Argument(min=1, max=MAX_RAFT_ID, help="Raft ID of the node to remove.")
    ],
) -> None:
    """Permanently remove a node from the cluster. The node then shuts itself down."""
    with options.session(sends=True) as opened:
        receipt = opened.client.send(Node(NodeOperation.REMOVE, raft_id))
    options.signed(
        receipt, f"Node {raft_id} leaves the ledger, and then shuts down.", raft_id=raft_id
    )


@dataclass(frozen=True, slots=True)
class Approval:
    """The result of signing a join file.

    Attributes:
        file: The signed file.
        missing: The number of operator signatures that are still missing.
        is_delivered: Whether the node has received its new certificate over the network.
    """

    file: JoinFile
    missing: int
    is_delivered: bool


def sign(
    options: Options,
    file: Path,
    fingerprint: str,
    authority: Path | None = None,
    *,
    rekey: int | None = None,
    move: int | None = None,
    shared_host: bool = False,
) -> Approval:
    """Signs the membership change in a new node's join file, and adds the node's certificate to the
    file.

    Args:
        options: The command's options.
        file: The join file.
        fingerprint: The fingerprint received from the node's administrator.
        authority: The CA directory. Defaults to the one next to the profile.
        rekey: The Raft ID of the node that gets new keys, if any.
        move: The Raft ID of the node that gets a new address, if any.
        shared_host: Whether the node may have the same host name as another node.

    Raises:
        CommandFailed, TallystickError: Nothing was signed.
    """
    with command_errors(file), options.session(sends=True) as opened:
        found = read_join_file(file)
        genesis, authorities, membership = load_ledger_info(options, opened)
        if found.genesis != genesis:
            raise JoiningError(f"the file is for another ledger, {found.genesis.ledger_id.hex()}")
        found = replace(found, nodes=membership.rows)
        member = membership.members.get(found.raft_id)
        extra = _extra_names(found, member, authorities)
        _check(found, fingerprint, membership, rekey or move, extra, shared_host=shared_host)
        _check_move(found, membership, is_meant=move is not None)
        directory = authority or find_authority(opened.directory)
        is_recorded = is_listed = _is_listed(found, membership)
        certificate = _ensure_certificate(found, directory, authorities, extra, is_listed=is_listed)
        # First, because the node's old keys stop working once the change is in the ledger.
        is_delivered = bool(
            rekey and member and _send_certificate(authorities, member, certificate)
        )
        if move:
            endpoints, addresses = opened.client.endpoints, found.details.addresses
            is_recorded = has_recorded_address(genesis, authorities, endpoints, move, addresses)
        receipt = None if is_recorded else _order(opened, found)
        restorations = agreed_restorations(opened.client, membership) if found.is_new else b""
        found = replace(found, certificate=certificate, restorations=restorations)
        write_text(file, found.text)
    return Approval(found, receipt.missing_signatures if receipt else 0, is_delivered)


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
    genesis, raft_id = invitation.genesis, invitation.raft_id
    places = {raft_id: place}
    for each in Membership.from_rows(genesis, invitation.nodes).peers(raft_id).values():
        if each.peer_address:
            places[each.raft_id] = NodeAddresses(each.client_address, each.peer_address)
    answer = make_keys(invitation, directory, place, NodeOperation.INVITE)
    write_text(directory / CONFIG_FILE, settings(raft_id, places))
    initialise(directory, genesis.encode(), raft_id, nodes=answer.nodes_with_invitee)
    write_text(directory / JOINING_FILE, answer.text)
    return answer


def _check(
    joining: JoinFile,
    fingerprint: str,
    membership: Membership,
    existing: int | None = None,
    extra_names: Sequence[str] = (),
    *,
    shared_host: bool = False,
) -> None:
    """Validates a join file's fingerprint, keys, Raft ID and addresses.

    `existing` is the node that the operator means to change, or None for a new node. `extra_names`
    are other names that the certificate would have.

    Raises:
        JoiningError: The file was altered, or claims another node's ID or address.
    """
    details = joining.details
    if not matches_fingerprint(fingerprint, joining.fingerprint):
        raise JoiningError(
            "the fingerprint does not match. The file may have been altered in transit: get at "
            f"least {FEWEST_DIGITS} digits from the node's administrator"
        )
    try:
        is_same = transport_identity(joining.certificate) == details.keys.transport_identity
    except ValueError as error:
        raise JoiningError("the certificate in the file is corrupt") from error
    if not is_same:
        raise JoiningError(
            "the certificate in the file does not match the key in its membership record"
        )
    if existing != (None if joining.is_new else joining.raft_id):
        what = "is for a new node" if joining.is_new else f"changes node {joining.raft_id}"
        raise JoiningError(
            f"the file {what}, which does not match --rekey or --move. Sign it only if it came "
            "from that node's administrator"
        )
    known = membership.known.get(joining.raft_id)
    if known is None and not joining.is_new:
        raise JoiningError(f"node {joining.raft_id} is not a member of the ledger")
    if known is not None and joining.is_new and known.ledger_key != details.keys.ledger_key:
        raise JoiningError(
            f"another node has already joined as node {joining.raft_id}: create a new invitation "
            "for this one"
        )
    if joining.raft_id in membership.gone:
        raise JoiningError(f"node {joining.raft_id} has left the ledger and cannot rejoin")
    others = " ".join(each.addresses for each in membership.peers(joining.raft_id).values())
    taken = set(map(parse_host, others.split()))
    extra = (f"[{each}]:1" if ":" in each else f"{each}:1" for each in extra_names)
    for each in (*details.addresses.split(" "), *extra):
        require_address(each)
        host = parse_host(each)
        is_name = pki.names_other_node(host, joining.raft_id)
        is_odd = read_place(each.rpartition(":")[0]) is None  # such as *.example.org
        is_shared = host in taken and not is_loopback(host)
        if is_name or is_odd or (is_shared and not shared_host):
            remedy = "" if is_name or is_odd else ". If the two share that host, add --shared-host"
            raise JoiningError(
                f"the file requests a certificate for {host}, which would let the node "
                f"impersonate another node{remedy}"
            )


def _is_move(joining: JoinFile, membership: Membership) -> bool:
    """Returns whether the file has a member's current keys, but another address."""
    member = membership.members.get(joining.raft_id)
    addresses = joining.details.addresses.split(" ")
    return (
        member is not None
        and _has_keys_of(joining, member)
        and addresses != [member.peer_address, member.client_address]
    )


def _has_keys_of(joining: JoinFile, member: Member) -> bool:
    return joining.details.keys == NodeKeys(
        member.transport_identity, member.ledger_key, member.cosigner_key
    )


def _check_move(joining: JoinFile, membership: Membership, *, is_meant: bool) -> None:
    """Raises `JoiningError` if a move would change keys, or was not asked for with --move."""
    raft_id, member = joining.raft_id, membership.members.get(joining.raft_id)
    if not is_meant:
        if not joining.is_new and _is_move(joining, membership):
            raise JoiningError(f"the file moves node {raft_id}: approve it with --move {raft_id}")
    elif member is None or not _has_keys_of(joining, member):
        raise JoiningError(
            f"the file does not have the current keys of node {raft_id}, so it is not a move: run "
            "`tallystick node move` again"
        )
    elif member.next_identity:  # the move would cancel the rotation
        raise JoiningError(f"node {raft_id} is rotating its keys: move it afterwards")


def _extra_names(joining: JoinFile, member: Member | None, authorities: bytes) -> list[str]:
    """Returns the names that a member's current certificate has besides its address."""
    former = joining.former_certificate
    if member is None or not is_valid_certificate(former, member.transport_identity, authorities):
        return []
    own = {pki.node_name(member.raft_id), *map(parse_host, member.addresses.split())}
    return [
        each
        for each in pki.certificate_hosts(former)
        if each in pki.DEFAULT_NAMES or each not in own
    ]


def _send_certificate(authorities: bytes, member: Member, certificate: bytes) -> bool:
    """Sends a running node the certificate for its new keys. Returns whether it has taken it."""
    nodes = Nodes(authorities, ())
    try:
        nodes.fetch_certificate(member)  # another node may have reported a false address
        nodes.offer(member, [certificate], within_s=0)
    except ClusterError:
        return False
    return True


def _ensure_certificate(
    joining: JoinFile,
    directory: Path,
    authorities: bytes,
    extra_names: Sequence[str] = (),
    *,
    is_listed: bool = False,
) -> bytes:
    """Returns a CA-signed certificate for the joining node, issuing one if needed."""
    hosts, key = joining.details.addresses.split(" "), joining.details.keys.transport_identity
    names = tuple(map(parse_host, hosts))
    if is_valid_certificate(joining.certificate, key, authorities) and {*names} <= {
        *pki.certificate_hosts(joining.certificate)
    }:
        return joining.certificate
    if not (directory / pki.CA_KEY_FILE).exists():
        raise ConfigurationError(
            f"No certificate authority found in {directory}, but the node needs a certificate "
            "from it.",
            advice="Pass the CA directory with --authority, or ask the operator who holds the CA "
            "key to sign first.",
        )
    names = tuple(dict.fromkeys((*names, *extra_names)))
    try:
        ca, raft_id, asked = pki.read_ca(directory), joining.raft_id, joining.certificate
        if is_listed:  # the file may have been approved under an earlier CA
            return pki.replace_certificate(ca, asked, raft_id, now_ns=time.time_ns(), names=names)
        return pki.grant_certificate(ca, raft_id, asked, now_ns=time.time_ns(), names=names)
    except ValueError as error:
        raise JoiningError(str(error)) from error


def _is_listed(joining: JoinFile, membership: Membership) -> bool:
    """Returns whether the file's TLS key is the node's current or next key in the ledger."""
    known, key = membership.known.get(joining.raft_id), joining.details.keys.transport_identity
    return known is not None and key in {known.transport_identity, known.next_identity}


def _order(opened: Session, joining: JoinFile) -> Receipt:
    """Submits the membership change."""
    draft = opened.client.draft()
    draft.add_encoded(joining.order)
    receipt = opened.client.submit(draft.seal())
    receipt.require_ok()
    return receipt


def load_ledger_info(options: Options, opened: Session) -> tuple[Genesis, bytes, Membership]:
    """Returns the ledger's genesis, CA certificates and verified membership."""
    genesis, authorities = opened.client.genesis, load_profile(options.profile).trusted()
    if genesis is None or authorities is None:
        raise ConfigurationError(
            "The profile lacks a genesis file or a TLS certificate authority, and both are "
            "required.",
            advice="Add the `genesis` and `ca` settings to the profile.",
        )
    membership = agreed_membership(genesis, authorities, opened.client.endpoints, to_change=True)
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
