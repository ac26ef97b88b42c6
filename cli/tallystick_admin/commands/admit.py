"""`tallystick node admit`: approves a new provider, or a node's new keys or address.

A file travels from the node's administrator to the operators and back
(tallystick_node/admin/join.py). Because others could tamper with it, the proposals, the fingerprint
and the requested certificate names are checked before an operator signs.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import ConfigurationError
from tallystick.texts.escaping import for_terminal
from tallystick.texts.text_files import write_text
from tallystick.transport.node_pool import require_address
from tallystick_admin import pki
from tallystick_admin.addresses import (
    is_loopback,
    parse_host,
    read_place,
)
from tallystick_admin.agreed_membership import (
    agreed_restorations,
    has_recorded_address,
)
from tallystick_admin.certificates import Nodes, authorities_in
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import load_ledger_info, read_join_file
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import find_authority
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators.consequences import review
from tallystick_cli.support.operators.group import Group
from tallystick_cli.support.operators.pending_votes import require_one_newcomer
from tallystick_cli.support.operators.proposals import propose
from tallystick_cli.support.operators.provider_proofs import parse_proofs, save_proofs
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import Options
from tallystick_cli.support.session import Session
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.records import NodeKeys, decode
from tallystick_node.admin.join import (
    FEWEST_DIGITS,
    JoinFile,
    matches_fingerprint,
)
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import (
    transport_identity,
)


def admit(
    options: Options,
    file: Annotated[
        Path,
        typer.Argument(help="File written by `tallystick node request`, `rekey` or `move`."),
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
    """Approve a new provider, or a node's new keys or address, as an operator.

    Each operator of a quorum runs this command. If you hold a certificate authority, it also adds
    the node's certificate to the file, which you then send back.
    """
    approval = sign(
        options, file, fingerprint, authority, rekey=rekey, move=move, shared_host=shared_host
    )
    found, is_new = approval.file, approval.file.is_new
    raft_id, addresses = found.raft_id, found.details.addresses
    data = {"raft_id": raft_id, "addresses": addresses, "missing_signatures": approval.missing}
    facts = [("certificate for", ", ".join(pki.certificate_hosts(found.certificate)))]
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
    elif not approval.is_certified:
        facts = []
        todo = "The file has no certificate yet: an operator who holds a CA must run this command."
    elif is_new:
        data["fingerprint"] = found.approval_fingerprint
        facts.append(("fingerprint", found.approval_fingerprint))
        todo += " Share this fingerprint over a separate channel, for `node install`."
    if rekey:
        data["delivered"] = approval.is_delivered
    summary = f"Node {raft_id} {done}."
    if approval.missing:
        more = counted(approval.missing, "more operator")
        summary = f"Not in force yet: {more} must run this command."
    data["waiting"] = [*approval.group.waiting.values()]
    options.report(data, f"{summary} {todo}", facts + approval.group.facts)


@dataclass(frozen=True, slots=True)
class Approval:
    """The result of signing a join file.

    Attributes:
        file: The signed file.
        missing: The number of operator signatures that are still missing.
        is_delivered: Whether the node has received its new certificate over the network.
        is_certified: Whether the file has a certificate from one of the ledger's CAs.
        group: The state of the nodes after the signature.
    """

    file: JoinFile
    missing: int
    is_delivered: bool
    is_certified: bool
    group: Group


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
        genesis, authorities, membership = load_ledger_info(opened)
        if found.genesis != genesis:
            raise JoiningError(f"the file is for another ledger, {found.genesis.ledger_id.hex()}")
        found = replace(found, nodes=membership.rows)
        member = membership.members.get(found.raft_id)
        extra = _extra_names(found, member, authorities)
        _check(found, fingerprint, membership, rekey or move, extra, shared_host=shared_host)
        _check_move(found, membership, is_meant=move is not None)
        directory = authority or find_authority(opened.directory)
        is_recorded = is_listed = _is_listed(found, membership)
        authorities, is_holder = _use_authority(opened, directory, authorities, membership)
        certificate = found.certificate
        if is_holder or authority is not None or not found.is_new:  # else its holder comes later
            certificate = _ensure_certificate(
                found, directory, authorities, extra, is_listed=is_listed
            )
        # First, because the node's old keys stop working once the change is in the ledger.
        is_delivered = bool(
            rekey and member and _send_certificate(authorities, member, certificate)
        )
        if move:
            endpoints, addresses = opened.client.endpoints, found.details.addresses
            is_recorded = has_recorded_address(genesis, authorities, endpoints, move, addresses)
        providers = Providers.read(opened)
        missing = _sign_proposals(providers, found, is_recorded=is_recorded)
        found = replace(found, certificate=certificate)
        if found.is_new:
            found = _for_newcomer(providers, replace(found, authorities=authorities), membership)
        write_text(file, found.text)
        group = Group.read(opened.client)
    key = found.details.keys.transport_identity
    return Approval(
        found, missing, is_delivered, is_valid_certificate(certificate, key, authorities), group
    )


def _sign_proposals(providers: Providers, found: JoinFile, *, is_recorded: bool) -> int:
    """Signs the file's proposals that are not in force, and returns the signatures missing."""
    records = [] if is_recorded else [found.order]
    if (operator := found.operator) is not None:
        is_operator = any(each.principal == operator.principal for each in providers.keys)
        if not (is_recorded if providers.powers is None else is_operator):
            records.insert(0, found.operator_order)  # this order links the operator to the node
    if not records:
        return 0
    decoded = [*map(decode, records)]
    require_one_newcomer(providers, decoded)
    if is_recorded:  # so only the operator is left to sign
        raise _second_vote_error(found)
    review(providers, decoded, asks=operator is not None)
    return propose(providers.opened, records).receipt.missing_signatures


def _second_vote_error(found: JoinFile) -> JoiningError:
    """A pending proposal is no excuse, because a provider that has joined can make one itself."""
    return JoiningError(
        f"node {found.raft_id} has already been approved, but not with the operator key in this "
        "file, which could be a second vote for its provider. Check with `tallystick provider "
        "list`. If it has no operator, sign its pending proposal with `tallystick proposal sign`, "
        "or have it ask for one with `tallystick provider request-key`"
    )


def _for_newcomer(providers: Providers, found: JoinFile, membership: Membership) -> JoinFile:
    """Adds what a new node and its provider must know about the ledger, and names the provider."""
    opened, node = providers.opened, (found.raft_id, found.details.keys.ledger_key)
    proved = (*node, found.operator and found.operator.key)
    own = [
        each
        for each in parse_proofs(found.providers)
        if (each.raft_id, each.ledger_key, each.operator_key) == proved
    ]
    with suppress(OSError):  # the profile may be read-only
        save_proofs(opened.directory, own)
    proofs = dict.fromkeys((*found.providers, *(each.text for each in providers.proofs)))
    restorations = agreed_restorations(opened.client, membership)
    return replace(found, restorations=restorations, providers=tuple(proofs))


def _use_authority(
    opened: Session, directory: Path, authorities: bytes, membership: Membership
) -> tuple[bytes, bool]:
    """Returns the ledger's CAs, and whether `directory` has the key of one of them.

    Sends a CA that operators have added to all nodes, because some may have missed it.
    """
    if not (directory / pki.CA_KEY_FILE).exists():
        return authorities, False
    pem = pki.read_ca(directory).certificate_pem
    own = {each.fingerprint for each in authorities_in(pem)}
    is_known = own <= {each.fingerprint for each in authorities_in(authorities)}
    if not own <= (opened.client.node_history.authorities or set()):
        return authorities, is_known
    nodes = Nodes(authorities, ())
    for member in membership.members.values():
        try:
            nodes.offer(member, [pem], within_s=0)
        except ClusterError as error:
            advice = f"Once it runs, send it the CA with `tallystick authority add {directory}`."
            typer.echo(for_terminal(f"Warning: {error}. {advice}"), err=True)
    return authorities if is_known else authorities + pem, True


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
            f"another node has already joined as node {joining.raft_id}: ask for a new request "
            f"with --raft-id {max(membership.known) + 1}, in an empty directory"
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
            issued = pki.replace_certificate(ca, asked, raft_id, now_ns=time.time_ns(), names=names)
        else:
            issued = pki.grant_certificate(ca, raft_id, asked, now_ns=time.time_ns(), names=names)
    except ValueError as error:
        raise JoiningError(str(error)) from error
    if not is_valid_certificate(issued, key, authorities):
        raise ConfigurationError(
            f"The ledger does not trust the certificate authority in {directory}.",
            advice="Pass another with --authority, or add it with `tallystick authority add`.",
        )
    return issued


def _is_listed(joining: JoinFile, membership: Membership) -> bool:
    """Returns whether the file's TLS key is the node's current or next key in the ledger."""
    known, key = membership.known.get(joining.raft_id), joining.details.keys.transport_identity
    return known is not None and key in {known.transport_identity, known.next_identity}
