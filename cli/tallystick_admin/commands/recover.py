"""The `node recover` and `node approve` commands for a node that lost its data.

For a local cluster, `recover` does everything. Otherwise it writes a file for the operators to
sign, and continues when it is run again with the signed file.
"""

import asyncio
import time
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import Client
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import read_key_file
from tallystick.profile import find_profile, load_profile, members_path
from tallystick.texts.text_files import read_text, write_text
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.local_cluster import LocalCluster, find_local_cluster
from tallystick_admin.node_recovery import (
    announce_recovery,
    begin_recovery,
    draft_statement,
    find_nodes,
    finish_recovery,
    request_over_tls,
)
from tallystick_admin.node_status import all_statuses
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_cli.support.progress import progress
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.governance.node_recovery import SignedRecovery
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.key_backup import key_backup_path
from tallystick_node.config import NodeConfig
from tallystick_node.errors import AlreadyInitialisedError
from tallystick_node.peers.identity import IDENTITY_DIRECTORY

RECOVERY_FILE: Final = "recovery.txt"

_Json = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
_Profile = Annotated[
    Path | None,
    typer.Option(
        help="Client profile of the ledger, used to find the other nodes if they have all moved or "
        "been replaced since the key backup was made."
    ),
]
_Key = Annotated[
    Path | None,
    typer.Option("--key", help="Operator key file with which to approve the recovery immediately."),
]


def recover(
    directory: Annotated[
        Path, typer.Argument(help="Directory for the recovered node. It must be empty or missing.")
    ],
    kept: Annotated[
        Path | None,
        typer.Option(
            "--keep",
            help="Directory with the node's key backup. Default: keep/ next to the node's "
            "directory.",
        ),
    ] = None,
    lost: Annotated[
        list[int] | None,
        typer.Option(
            "--lost", min=1, help="Raft ID of another node that is also lost. Repeatable."
        ),
    ] = None,
    key: _Key = None,
    profile: _Profile = None,
    as_json: _Json = False,
) -> None:
    """Recover a node that lost its disk, using its key backup and the same Raft ID.

    Requires an operator's signature. All other nodes must be running, except those given with
    --lost.
    """
    began_s = time.monotonic()
    copy = kept or key_backup_path(directory)
    if not any((each / IDENTITY_DIRECTORY).exists() for each in (directory, copy)):
        raise CommandFailed(
            f"Key backup not found in {copy}.",
            advice="Pass its directory with --keep. A node cannot be recovered without its keys.",
        )
    local = find_local_cluster(directory)
    try:
        with command_errors(directory):
            config = NodeConfig.load(directory if (directory / "node.toml").exists() else copy)
            operator = _operator_key(local, key)
            table = _node_table(local, profile)
            work = recover_node(directory, copy, config, frozenset(lost or ()), operator, table)
            missing = asyncio.run(work)
            if missing:
                _await_operators(directory / RECOVERY_FILE, missing).print(as_json=as_json)
                return
            if local is None:
                Report(
                    {"raft_id": config.raft_id, "directory": str(directory)},
                    f"Node {config.raft_id} may start in {directory}. It copies the log from the "
                    "others, and then votes again.",
                ).print(as_json=as_json)
                return
            with progress("copying the log") as advance:
                found = local.catch_up(config.raft_id, advance)
    except AlreadyInitialisedError as error:
        advice = (
            "Start the node, or try `tallystick node repair`. If its data is unrecoverable, move "
            "the directory elsewhere first, and never start that copy again."
        )
        raise CommandFailed(f"{error}.", advice=advice) from error
    seconds = time.monotonic() - began_s
    Report(
        {
            "raft_id": config.raft_id,
            "seconds": round(seconds, 1),
            "nodes": found.nodes,
            "entries": found.entries,
            "bytes": found.size_bytes,
        },
        f"Node {config.raft_id} is back after {seconds:.1f} s, and {found.nodes} nodes vote again. "
        f"Its log has {found.entries:,} entries, its store {found.size_bytes / 1e6:,.1f} MB.",
    ).print(as_json=as_json)


def approve(
    file: Annotated[
        Path, typer.Argument(help="Recovery file written by `tallystick node recover`.")
    ],
    key: Annotated[Path, typer.Option("--key", help="Operator key file to sign with.")],
    as_json: _Json = False,
) -> None:
    """Approve the recovery of a node that lost its data, as an operator."""
    signed = _read(file).signed_by(read_key_file(key).key)
    try:
        write_text(file, signed.text)
    except OSError as error:
        raise CommandFailed(f"Failed to write {file}: {error.strerror}.") from error
    recovery = signed.recovery
    Report(
        {
            "raft_id": recovery.raft_id,
            "ledger_id": recovery.ledger_id.hex(),
            "signatures": len(signed.signatures),
        },
        f"Signed: node {recovery.raft_id} of ledger {recovery.ledger_id.hex()} may restart with "
        "an empty directory. Its lost directory is no longer valid.",
    ).print(as_json=as_json)


async def recover_node(
    directory: Path,
    copy: Path,
    config: NodeConfig,
    lost: frozenset[int],
    operator: SigningKey | None,
    table: bytes,
) -> int:
    """Runs node recovery and returns the number of operator signatures still missing.

    `table` is the ledger's node table. If it is empty, the one in the key backup is used.
    """
    identity = await asyncio.to_thread(begin_recovery, directory, copy, config.raft_id)
    ask_among = partial(request_over_tls, identity, addresses_of=config.peer_addresses)
    read = partial(config.membership, identity.genesis)
    membership = await find_nodes(read(table or identity.nodes), config.raft_id, ask_among, read)
    members = membership.others(config.raft_id)
    others, ask = sorted(members.keys() - lost), partial(ask_among, members)
    path = directory / RECOVERY_FILE
    signed = _read(path) if path.exists() else None
    _print_progress(f"Asking the other nodes ({', '.join(map(str, others))}) ...")
    former = signed.recovery if signed else None
    recovery, quorum = await draft_statement(identity, others, ask, time.time_ns(), former, lost)
    if signed is None or signed.recovery != recovery:
        signed = SignedRecovery(recovery)
    if operator is not None:
        signed = signed.signed_by(operator)
    write_text(path, signed.text)
    if len(signed.signatures) < quorum:
        return quorum - len(signed.signatures)
    standing = await announce_recovery(signed, others, ask)
    await asyncio.to_thread(finish_recovery, directory, identity, signed, standing)
    path.unlink()
    _print_progress(f"The other nodes have accepted the recovery of node {config.raft_id}.")
    return 0


def _node_table(local: LocalCluster | None, profile: Path | None) -> bytes:
    """Asks the ledger for its node table. Returns b"" if no node is known or responds.

    The table need not be trusted, because it only says where to ask (`find_nodes`).
    """
    if profile is not None:
        found = load_profile(profile)
        ledger = found.read_genesis() or found.read_ledger_id()
        members = members_path(find_profile(profile), ledger)
        # Without the profile's key, which may be offline.
        with Client(found.endpoints, ledger, tls=found.trusted(), members=members) as client:
            statuses = all_statuses(client.proofs.authorities() or b"", client.endpoints)
    else:
        statuses = [] if local is None else local.statuses()
    return statuses[0].nodes if statuses else b""


def _await_operators(path: Path, missing: int) -> Report:
    count = "An operator has" if missing == 1 else f"{missing} operators have"
    return Report(
        {"file": str(path), "missing_signatures": missing},
        f"{count} to sign {path}: `tallystick node approve {path.name} --key operator.key`. Put "
        "the signed file back, and run this command again.",
    )


def _operator_key(local: LocalCluster | None, key: Path | None) -> SigningKey | None:
    if key is not None:
        return read_key_file(key).key
    return None if local is None else local.operator_key()


def _read(path: Path) -> SignedRecovery:
    text = read_text(path, error_type=InvalidArgument)
    try:
        return SignedRecovery.parse(text)
    except SavedTextError as error:
        raise InvalidArgument(f"{path}: {error}.") from error


def _print_progress(text: str) -> None:
    typer.echo(text, err=True)
