"""The commands `node invite`, `node join` and `node remove`.

`node request` and `node install` (newcomer.py) use the same steps as `invite` and `join`, and also
make the provider an operator. Operators approve either file with `node admit` (admit.py).
"""

import time
from pathlib import Path
from typing import Annotated

import typer

from tallystick.texts.text_files import write_text
from tallystick_admin.addresses import (
    NodeAddresses,
)
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import (
    initialise_joining,
    load_ledger_info,
    make_keys,
    read_join_file,
    require_place,
    write_joining_profile,
)
from tallystick_admin.founder_profile import profile_facts
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.operators.group import Group
from tallystick_cli.support.operators.proposals import propose
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.limits import MAX_RAFT_ID
from tallystick_ledger.records import Node, NodeOperation
from tallystick_node.admin.join import (
    JOINING_FILE,
    VALID_NS,
    JoinFile,
)
from tallystick_node.admin.key_backup import try_back_up_keys
from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import is_unused
from tallystick_node.errors import JoiningError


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


def _init_node(invitation: JoinFile, directory: Path, place: NodeAddresses) -> JoinFile:
    """Initialises a new node's directory and returns its completed join file."""
    answer = make_keys(invitation, directory, place, NodeOperation.INVITE)
    initialise_joining(answer, directory)
    return answer
