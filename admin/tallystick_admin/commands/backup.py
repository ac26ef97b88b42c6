"""`tallystick backup`: creates or updates a backup of the ledger's log.

Suitable for cron: it exits with 0 on success, or with 1 and one line on standard error.
"""

import math
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from tallystick import Client
from tallystick.cli.support.formatting import counted, moment
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import CommandFailed, Report
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    InvalidArgument,
    LedgerForked,
    TallystickError,
)
from tallystick.texts.escaping import for_terminal
from tallystick.texts.members_files import read_given
from tallystick_admin.archiving import collect_signatures, extend_archive
from tallystick_admin.backup import MIB, back_up
from tallystick_admin.backup_locations import open_storage, read_members
from tallystick_admin.backup_repair import repair
from tallystick_admin.commands.audit import open_store
from tallystick_admin.commands.backup_follow import Follower
from tallystick_admin.commands.error_conversion import command_errors, error_text
from tallystick_admin.commands.progress import progress
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import MembersFile, file_name
from tallystick_node.backups.archiver import Archiver
from tallystick_node.backups.files import Backup, BackupError, DamagedBackupError
from tallystick_node.backups.restore import append_node_log
from tallystick_node.backups.writer import BackupWriter
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.limits import ARCHIVE_POLL_S
from tallystick_node.object_store.storage import CONTENTS_FILE, Storage, StorageError
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.process_setup import processor_count
from tallystick_node.throttle import Throttle

_Location = Annotated[
    str,
    typer.Argument(
        help="Backup directory, or s3://BUCKET/PREFIX. If it is empty or missing, a new backup is "
        "created."
    ),
]
_Node = Annotated[
    Path | None,
    typer.Option(
        "--from",
        help="Directory of a stopped node to copy from, after the other nodes are lost. The "
        "profile is not used.",
    ),
]
_Rate = Annotated[float, typer.Option(min=0.1, help="Maximum copy rate in MiB per second.")]
_Quorum = Annotated[
    int | None,
    typer.Option(min=1, help="Number of nodes that must sign the copied log. Default: a majority."),
]
_Repair = Annotated[
    bool, typer.Option("--repair", help="First verify all files, and replace damaged ones.")
]
_Copy = Annotated[
    str | None,
    typer.Option(
        metavar="LOCATION",
        help="Second copy of the archive, or a node's db directory, as the source for --repair.",
    ),
]
_Follow = Annotated[
    bool,
    typer.Option(
        "--follow",
        help="Keep running, audit the log, and store it as an archive of signed epochs. Earlier "
        "releases cannot read the backup afterwards.",
    ),
]
_Every = Annotated[
    float, typer.Option(min=0.05, max=3_600, help="Seconds between two rounds of --follow.")
]

app = typer.Typer(help="Back up the log incrementally and verify it.")


@app.command()
def backup(
    options: Options,
    directory: _Location,
    node: _Node = None,
    rate: _Rate = 32.0,
    quorum: _Quorum = None,
    repairs: _Repair = False,
    copy: _Copy = None,
    follow: _Follow = False,
    every: _Every = ARCHIVE_POLL_S,
) -> None:
    """Copy a running ledger's new log entries into DIRECTORY and verify them.

    Requires an AUDIT key, but no access to the nodes' machines. Exits with code 0 if the backup is
    complete up to the reported record, and 1 otherwise.
    """
    if node is not None and repairs:
        raise InvalidArgument(
            "--repair cannot be used with --from.",
            advice="To replace a damaged backup, use --from with an empty directory.",
        )
    if node is not None and follow:
        raise InvalidArgument("--follow needs a running ledger, so it cannot be used with --from.")
    if copy is not None and not repairs:
        raise InvalidArgument("--copy is the source for a repair.", advice="Add --repair.")
    if math.isnan(every):
        raise InvalidArgument("Invalid --every: nan. Expected a number of seconds.")
    storage = open_storage(directory)
    if node is not None:
        options.print(_add_from(node, storage))
        return
    with options.session() as opened:
        if opened.client.genesis is None:
            raise ConfigurationError(
                "The profile has no genesis file, which is needed for the nodes' public keys."
            )
        found = _open(storage, opened.client.genesis)
        before = found.contents
        if repairs:
            _repair(opened.client, found, rate, copy)
        if not follow:
            _copy(opened.client, found, Throttle(rate * MIB), quorum)
            opened.client.proofs.report_backup()
    if follow:
        Follower(options, found, Throttle(rate * MIB), quorum, every).run()
    else:
        options.print(_build_report(found, found.contents.tree.size - before.tree.size))


def _add_from(node: Path, storage: Storage) -> Report:
    try:
        identity = NodeIdentity.load(node, NodeConfig.load(node).raft_id)
        found = _open(storage, identity.genesis)
        before, threads = found.contents, processor_count()
        writer = BackupWriter(found, threads=threads)
        try:
            with open_store(node) as store, progress("checking the node's log") as advance:
                last = store.last_index
                _adopt_members_file(node, found, writer)
                append_node_log(
                    store,
                    identity,
                    found,
                    writer,
                    threads=threads,
                    on_block=lambda number: advance(number, last),
                )
        finally:
            writer.close()
        if any(note not in found.restorations for note in identity.restorations):
            found.write_restorations(identity.restorations)
    except (NodeError, OSError) as error:
        raise CommandFailed(
            f"Failed to extend the backup from {node}: {error_text(error)}."
        ) from error
    return _build_report(found, found.contents.tree.size - before.tree.size)


def _adopt_members_file(node: Path, found: Backup, writer: BackupWriter) -> None:
    """Saves and uses the node's members file, unless the backup has a longer one."""
    name = file_name(found.genesis.ledger_id)
    files = [MembersFile(found.genesis)]
    readers = [partial(read_members, found)]
    if (node / name).exists():
        readers.append(partial(read_given, node / name))
    for read in readers:
        try:
            files.append(read(found.genesis)[0])
        except InvalidArgument as error:  # in a disaster, the other copy may be enough
            typer.echo(f"tallystick: ignored: {for_terminal(error.details)}", err=True)
    longest = max(files, key=lambda each: len(each.steps))
    if longest.steps:
        found.storage.write(name, longest.encode().encode())
    writer.import_proofs(longest.steps)


def _open(storage: Storage, genesis: Genesis) -> Backup:
    """Opens or creates a backup, and checks that it is for this ledger."""
    try:
        is_new = storage.read(CONTENTS_FILE) is None
        found = Backup.create(storage, genesis) if is_new else Backup(storage)
    except OSError as error:
        raise CommandFailed(f"Failed to write {storage}: {error.strerror}.") from error
    except StorageError as error:
        raise CommandFailed(f"Failed to open {storage}: {error}.") from error
    except BackupError as error:
        raise CommandFailed(f"The backup is incomplete or corrupt: {error}.") from error
    if found.genesis.ledger_id != genesis.ledger_id:
        raise CommandFailed(f"{storage} is a backup of another ledger.")
    return found


def _repair(client: Client, found: Backup, rate: float, copy: str | None) -> None:
    source = None if copy is None else open_storage(copy)
    try:
        if source and not any(name.startswith("epochs/") for name in source.names()):
            raise InvalidArgument(f"{source} has no epoch files. Expected a copy of the archive.")
        with progress("verifying the epochs") as advance:
            repaired = repair(client, found, Throttle(rate * MIB), source, advance)
    except (NodeError, OSError) as error:
        raise CommandFailed(f"Failed to repair the backup: {error_text(error)}.") from error
    for name in repaired:
        typer.echo(f"tallystick: repaired {for_terminal(name)}", err=True)


def _copy(client: Client, found: Backup, pace: Throttle, quorum: int | None) -> None:
    threads = processor_count()
    try:
        with progress("copying the log") as advance:
            if found.contents.epoch is None:
                with closing(BackupWriter(found, threads=threads)) as writer:
                    failed = back_up(client, found, writer, pace, quorum=quorum, on_copied=advance)
            else:
                with closing(Archiver(found, threads=threads)) as archiver:
                    failed, _ = extend_archive(
                        client, found, archiver, pace, quorum=quorum, on_copied=advance
                    )
                collect_signatures(client, found)
        found.require_files()
    except (AccessDenied, ConfigurationError):
        raise
    except DamagedBackupError as error:
        raise CommandFailed(f"The backup is damaged: {error}.") from error
    except LedgerForked as error:
        raise CommandFailed(
            f"{_describe_extent(found)}, but the ledger's log no longer contains all of it: "
            f"{error.details}"
        ) from error
    except (NodeError, OSError, TallystickError) as error:
        why = error.details if isinstance(error, TallystickError) else f"{error_text(error)}."
        raise CommandFailed(
            f"{_describe_extent(found)}, but could not be extended: {why}"
        ) from error
    for complaint in failed:
        typer.echo(f"tallystick: switched to another node: {for_terminal(complaint)}", err=True)


def _describe_extent(found: Backup) -> str:
    last = found.contents.next_sequence - 1
    return (f"The backup is complete up to record {last:,}") if last else ("The backup is empty")


def describe_backup(found: Backup) -> tuple[dict[str, object], list[tuple[str, str]]]:
    """Describes a backup, as JSON data and as report lines."""
    contents, keys = found.contents, found.private_keys()
    data: dict[str, object] = {
        "ledger_id": found.genesis.ledger_id.hex(),
        "last_sequence": contents.next_sequence - 1,
        "envelopes": contents.tree.size,
        "size_bytes": contents.size_bytes,
        "private_keys": keys,
    }
    facts = [("ledger", found.genesis.ledger_id.hex())]
    signed = found.signed_checkpoint()
    if signed is not None:
        last_ns = contents.next_timestamp_ns - 1
        data |= {
            "last_ns": last_ns,
            "tree_root": signed.checkpoint.root.hex(),
            "cosigners": sorted(signed.cosigners),
        }
        facts += [
            ("whole", f"up to record {contents.next_sequence - 1:,}, of {moment(last_ns)}"),
            ("signed", f"by {len(signed.cosigners)} of {signed.node_count} nodes"),
        ]
    if contents.epoch is not None:
        data["epochs"] = contents.epoch.number
        facts.append(("epochs", f"{contents.epoch.number:,}"))
    held = f"yes, {counted(len(keys), 'file')}: keep it secret" if keys else "none"
    return data, [*facts, ("private keys", held)]


def _build_report(found: Backup, added: int) -> Report:
    with command_errors():
        data, facts = describe_backup(found)
    came = f"{added:,} envelope{'' if added == 1 else 's'}" if added else "nothing"
    return Report(
        {**data, "added": added},
        f"{_describe_extent(found)}; {came} added since the last run.",
        facts,
    )
