"""`tallystick node`: commands that set up, run and repair a node.

`node install` creates a node from the bundle that `tallystick prepare` wrote (prepare.py). The
same can be done step by step: `node keys` generates the keys and prints the entry for `genesis
new`, and `node init` installs the finished genesis. `node run` starts the node. `node request`,
`admit` and `install` add a provider to a running ledger (newcomer.py).
"""

import asyncio
import time
from pathlib import Path
from typing import Annotated

import typer

import tallystick_node.structlog_without_rich  # noqa: F401 - before any module that logs
from tallystick.texts.text_files import read_bytes, write_text
from tallystick_admin import pki
from tallystick_admin.addresses import read_places, settings
from tallystick_admin.backup.audit.replay import NodeBlocks, write_log
from tallystick_admin.commands.admit import admit
from tallystick_admin.commands.audit import open_store
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.commands.install import install, request, save_keys
from tallystick_admin.commands.join import invite, join, remove
from tallystick_admin.commands.meet import meet
from tallystick_admin.commands.move import move
from tallystick_admin.commands.recover import approve, recover
from tallystick_admin.commands.rekey import rekey
from tallystick_admin.commands.renew import renew
from tallystick_admin.commands.systemd_unit import unit
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_cli.support.progress import progress
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_node.admin.key_backup import try_back_up_keys
from tallystick_node.admin.repair import RepairResult, repair
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.errors import DamagedLogError, NodeError, describe_failed_start
from tallystick_node.peers.identity import (
    IDENTITY_DIRECTORY,
    NodeIdentity,
    create_seeds,
    initialise,
)
from tallystick_node.process import run_node
from tallystick_node.process_setup import restart_with_environment

app = typer.Typer(no_args_is_help=True, help="Set up, run and repair a node.")

_Json = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
_Directory = Annotated[Path, typer.Argument(help="Data directory of the node.")]
_RaftId = Annotated[int, typer.Option("--raft-id", min=1, max=65_535, help="Raft ID of the node.")]
_NO_NEW_NODES = "A node that is not in the genesis joins with `tallystick node request`."
# Maximum number of repaired entries to list individually.
_SHOWN = 10


for _first in (install, request, save_keys):
    app.command()(_first)


@app.command()
def keys(
    directory: _Directory,
    raft_id: _RaftId,
    authority: Annotated[
        Path,
        typer.Option(
            help="Directory of the cluster's certificate authority. If it is empty, a new CA is "
            "created."
        ),
    ],
    host: Annotated[
        list[str] | None,
        typer.Option(
            help="Host name or IP address to include in the node's certificate. Repeatable."
        ),
    ] = None,
    as_json: _Json = False,
) -> None:
    """Generate a node's keys and TLS certificate, and print its genesis entry."""
    try:
        if (authority / pki.CA_KEY_FILE).exists():
            ca = pki.read_ca(authority)
        else:
            ca = pki.make_ca(now_ns=time.time_ns())
            pki.write_ca(authority, ca)
        names = [*pki.DEFAULT_NAMES, *(host or ())]
        credentials = pki.issue_node_certificate(ca, raft_id, now_ns=time.time_ns(), names=names)
        pki.write_node_credentials(directory / IDENTITY_DIRECTORY, credentials)
        ledger_key, cosigner_key = create_seeds(directory)
    except FileExistsError as error:
        raise CommandFailed(
            f"The node already has keys: {error.filename}.",
            advice="Use `tallystick node renew` to renew the certificate, or `tallystick node "
            "rekey` to replace the keys.",
        ) from error
    except (OSError, ValueError) as error:
        raise CommandFailed(f"Failed to create the keys: {error_text(error)}.") from error
    parts = (credentials.transport_identity, ledger_key, cosigner_key)
    line = ":".join([str(raft_id), *(part.hex() for part in parts)])
    kept, advice = try_back_up_keys(directory)
    data = {"raft_id": raft_id, "node": line, "kept": kept and str(kept)}
    Report(data, line).print(as_json=as_json)
    if kept is None or not as_json:
        typer.echo(advice, err=True)


app.command()(renew)


@app.command()
def init(
    directory: _Directory,
    raft_id: _RaftId,
    genesis: Annotated[Path, typer.Option(help="Genesis file of the ledger.")],
    host: Annotated[
        list[str] | None,
        typer.Option(
            help="Address of a node in the genesis, as 1=node1.example.org or "
            "1=HOST:CLIENT_PORT:PEER_PORT. Repeat it for every node, including this one, to "
            "generate node.toml.",
            metavar="RAFT_ID=HOST",
        ),
    ] = None,
    as_json: _Json = False,
) -> None:
    """Initialise a node from the genesis file, in the directory that holds its keys."""
    try:
        content = read_bytes(genesis)
        places = read_places(host, _genesis_raft_ids(content)) if host else {}
        text = settings(raft_id, places) if raft_id in places else ""
        if text and (directory / CONFIG_FILE).exists():
            raise CommandFailed(f"{directory / CONFIG_FILE} already exists.")
        incarnation = initialise(directory, content, raft_id)
        if text:
            write_text(directory / CONFIG_FILE, text, replace=False)
    except NodeError as error:
        is_new = raft_id not in (_genesis_raft_ids(content) or [raft_id])
        advice = _NO_NEW_NODES if is_new else ("A node directory can be initialised only once.")
        raise CommandFailed(f"{error}.", advice=advice) from error
    except OSError as error:
        raise CommandFailed(f"{error_text(error)}.") from error
    kept, advice = try_back_up_keys(directory)
    if kept is None:
        typer.echo(advice, err=True)
    next_step = "run it" if text else "write its node.toml and run it"
    Report(
        {"directory": str(directory), "raft_id": raft_id, "incarnation": incarnation.hex()},
        f"{directory} is node {raft_id}; {next_step}.",
        [("incarnation", incarnation.hex())],
    ).print(as_json=as_json)


def _genesis_raft_ids(content: bytes) -> list[int]:
    """Returns the Raft IDs in a genesis file, or [] if it is invalid.

    `initialise` reports the reason for an invalid file.
    """
    try:
        return list(Membership.from_genesis(Genesis.decode(content)).members)
    except LedgerError:
        return []


app.command()(unit)


@app.command()
def run(directory: _Directory) -> None:
    """Run a node in the foreground until SIGTERM or SIGINT."""
    restart_with_environment()
    try:
        run_node(directory)
    except NodeError as error:
        raise CommandFailed(f"{describe_failed_start(error, directory)}.") from error


for _command in (invite, join, admit, remove, rekey, move, meet):
    app.command()(_command)
app.command()(recover)
app.command()(approve)


@app.command("repair")
def repair_log(directory: _Directory, as_json: _Json = False) -> None:
    """Repair corrupt entries in a stopped node's log by copying them from other nodes."""
    try:
        config = NodeConfig.load(directory)
        identity = NodeIdentity.load(directory, config.raft_id)
        repaired = asyncio.run(_repair(config, identity))
    except DamagedLogError as error:
        advice = "Make a copy of the directory before you try anything else."
        raise CommandFailed(f"{error}.", advice=advice) from error
    except NodeError as error:
        raise CommandFailed(f"{error}.", advice="Pass the directory of a stopped node.") from error
    put_back = [{"index": index, "from": peer} for index, peer in repaired.put_back.items()]
    Report(
        {"raft_id": repaired.raft_id, "entries": repaired.entries, "put_back": put_back},
        f"Entries in the log of node {repaired.raft_id}: {repaired.entries:,}, all intact; "
        f"repaired: {len(put_back):,}.",
        [(f"entry {each['index']}", f"from node {each['from']}") for each in put_back[:_SHOWN]],
    ).print(as_json=as_json)


@app.command()
def export(
    directory: _Directory,
    file: Annotated[
        Path, typer.Argument(help="File to write. It will contain the entire ledger, unencrypted.")
    ],
    as_json: _Json = False,
) -> None:
    """Export a stopped node's log to one file, for use with `tallystick audit`."""
    try:
        with open_store(directory) as store:
            blocks = write_log(NodeBlocks(store), file)
    except NodeError as error:
        raise CommandFailed(f"{error}.", advice="Pass the directory of a stopped node.") from error
    except OSError as error:
        raise CommandFailed(f"Failed to write {file}: {error.strerror}.") from error
    size = file.stat().st_size
    Report(
        {"file": str(file), "blocks": blocks, "bytes": size},
        f"{blocks:,} blocks in {file}: {size:,} bytes.",
    ).print(as_json=as_json)


async def _repair(config: NodeConfig, identity: NodeIdentity) -> RepairResult:
    with progress("checking the log") as advance:
        return await repair(config, identity, advance)
