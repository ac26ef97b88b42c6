"""`tallystick backup`: creates or updates a backup of the ledger's log.

Suitable for cron: it exits with 0 on success, or with 1 and one line on standard error.
"""

import math
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import Client
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    InvalidArgument,
    LedgerForked,
    TallystickError,
)
from tallystick.texts.escaping import for_terminal
from tallystick.texts.members_files import read_given
from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.check import signed_start
from tallystick_admin.backup.archive.files import (
    Backup,
    BackupError,
    DamagedBackupError,
    LaterFormatError,
)
from tallystick_admin.backup.archive.used_decisions import UsedDecisions, record_source
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.archiving import collect_signatures, extend_archive
from tallystick_admin.backup.copying import MIB, Copied, back_up
from tallystick_admin.backup.locations import open_storage, read_members
from tallystick_admin.backup.repair import repair, repair_from, search_for_damage
from tallystick_admin.backup.restore.node_directory import append_node_log, node_blocks_from
from tallystick_admin.backup.salvage.survey import Scope, Start, has_backup_files
from tallystick_admin.commands.audit import open_store
from tallystick_admin.commands.backup_follow import Follower
from tallystick_admin.commands.error_conversion import command_errors, error_text
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_cli.support.progress import progress
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import MembersFile, file_name
from tallystick_node.config import NodeConfig
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.signed_chain import stored_notes
from tallystick_node.errors import DamagedLogError, NodeError
from tallystick_node.limits import ARCHIVE_POLL_S, EPOCHS_DROPPED_A_STEP
from tallystick_node.object_store.locations import open_location
from tallystick_node.object_store.storage import (
    CONTENTS_FILE,
    DirectoryStorage,
    Storage,
    StorageError,
    StorageInUseError,
)
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.process_setup import processor_count
from tallystick_node.storage import Store
from tallystick_node.storage.archive_rows import ShortLogStage
from tallystick_node.throttle import Throttle

# Nodes take a reported backup for current, so a longer run first copies what has arrived since.
_LONG_RUN_S: Final = 10.0

_UNSIGNED: Final = (
    "by no node: the newest records are valid, but only --signed files can confirm them"
)

_LEFT_TO_WRITER: Final = (
    "The repair is finished. Any later records are left to another process that is writing to this "
    "backup."
)
_NO_SIGNED_START: Final = (
    "This archive cannot be restored until a majority has signed its epochs. Set `url` in each "
    "node's [archive] section to this archive, and run `backup --follow`."
)

_NOT_SEARCHED: Final = (
    "old epochs were read only if they were missing or suspect. To search all of them, repeat the "
    "repair while `backup --follow` runs"
)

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
    bool,
    typer.Option(
        "--repair",
        help="First replace damaged files. If damage is already known, or --follow has stopped, "
        "old epochs are read only if they are suspect.",
    ),
]
_Copy = Annotated[
    list[str] | None,
    typer.Option(
        metavar="LOCATION",
        help="Second copy of the archive, or a node's db directory, from which to repair or "
        "start this archive. Repeatable.",
    ),
]
AcceptLoss = Annotated[
    bool,
    typer.Option("--accept-loss", help="Give up the log that the command has reported as lost."),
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
    accept_loss: AcceptLoss = False,
) -> None:
    """Copy a running ledger's new log entries into DIRECTORY and verify them.

    Requires an AUDIT key, but no access to the nodes' machines. Exits with code 0 if the backup is
    complete up to the reported record, and 1 otherwise.
    """
    if node is not None and follow:
        raise InvalidArgument("--follow needs a running ledger, so it cannot be used with --from.")
    if math.isnan(every):
        raise InvalidArgument("Invalid --every: nan. Expected a number of seconds.")
    storage = open_storage(directory)
    copies = [*map(_open_copy, copy or ())]
    if node is not None:
        options.print(_add_from(node, storage, copies, repairs=repairs, accept_loss=accept_loss))
        return
    with options.session() as opened:
        if opened.client.genesis is None:
            raise ConfigurationError(
                "The profile has no genesis file, which is needed for the nodes' public keys."
            )
        if is_repair := bool(repairs or copies or accept_loss):
            _create_if_new(storage, opened.client.genesis)
            _repair(opened.client, storage, rate, copies, quorum, accept_loss=accept_loss)
        found = _open(storage, opened.client.genesis)
        before = found.contents
        pace, warnings = Throttle(rate * MIB), list[str]()
        if is_repair and not follow:
            warnings = _copy_unless_in_use(opened.client, found, pace, quorum)
        elif not follow:
            _copy_and_report(opened.client, found, pace, quorum)
    if follow:
        Follower(options, found, pace, quorum, every).run()
    else:
        options.print(_build_report(found, found.contents.tree.size - before.tree.size, warnings))


def _add_from(
    node: Path, storage: Storage, copies: Sequence[Storage], *, repairs: bool, accept_loss: bool
) -> Report:
    """Repairs a backup where necessary, and extends it with the log of a stopped node.

    Damaged files are replaced from `copies` or from the node. `repairs` is `--repair`, which widens
    the search for damage to the days of log that the node keeps. `accept_loss` allows the repair to
    give up what no source has.
    """
    try:
        config, threads = NodeConfig.load(node), processor_count()
        identity = NodeIdentity.load(node, config.raft_id)
        _create_if_new(storage, identity.genesis)
        UsedDecisions.of_damaged(storage).require_node(identity.restorations)
        with open_store(node) as store:
            # The ledger is down, so a repair reads only what a restore of this node would.
            keep_days = config.archive.keep_days if config.archive else None
            scope = Scope(
                Start.ANY_SNAPSHOT,
                read_days=keep_days if repairs else 0,
                also_read=_epochs_at_risk(store, repairs=repairs),
                assumes_short_logs=store.short_log_stage is ShortLogStage.AGREED,
                keeps_tail=True,
                genesis=identity.genesis,
                read_members=partial(_members_of, node),
                restores=identity.restorations,
                copies=[*copies, *_copies_of(config, store)],
                nodes=[partial(_intact_blocks, store)],
            )
            _print_repaired(repair_from(storage, scope, accept_loss=accept_loss))
            target = Backup(storage)
            before = target.contents
            with (
                closing(BackupWriter(target, threads=threads)) as writer,
                progress("checking the node's log") as advance,
            ):
                # Each membership change needs a signed checkpoint, which the members file has.
                writer.import_proofs(read_members(target, target.genesis)[0].steps)
                append_node_log(
                    store,
                    identity,
                    target,
                    writer,
                    threads=threads,
                    on_block=lambda number: advance(number, store.last_index),
                )
                record_source(target, identity.restorations)
                _build_signed_epochs(target, writer)
            # The node knows that short logs were agreed, which the backup's files may not say.
            # Without further paths, `stored_notes` yields only the current note, in `signed.json`.
            if scope.assumes_short_logs and (note := next(stored_notes(storage, ()), None)):
                target.keep(Evidence.of_agreement(note))
    except (NodeError, OSError) as error:
        raise CommandFailed(
            f"Failed to extend the backup from {node}: {error_text(error)}."
        ) from error
    return _build_report(target, target.contents.tree.size - before.tree.size)


def _epochs_at_risk(store: Store, *, repairs: bool) -> range:
    """Returns the epochs of which a node may have the last intact copy.

    A node does not delete an epoch that it cannot read back from the archive, so such an epoch is
    among its oldest. A node that has never signed an epoch has not tried to delete any. With
    `repairs`, all of the node's epochs count, because its directory may be discarded afterwards.
    """
    first = store.base.first_local if store.base else 1
    if repairs:
        return range(first, sys.maxsize)
    return range(first, first + EPOCHS_DROPPED_A_STEP) if store.has_signed else range(0)


def _members_of(node: Path, genesis: Genesis) -> MembersFile | None:
    path = node / file_name(genesis.ledger_id)
    try:
        return read_given(path, genesis)[0] if path.exists() else None
    except InvalidArgument as error:  # in a disaster, the backup's copy may be enough
        typer.echo(f"tallystick: ignored: {for_terminal(error.details)}", err=True)
        return None


def _copies_of(config: NodeConfig, store: Store) -> list[Storage]:
    """Returns the places that have the log before a node's base."""
    if store.base is None or config.archive is None:
        return []
    copies: list[Storage] = [DirectoryStorage(config.directory / DATABASE_DIRECTORY)]
    with suppress(StorageError, OSError):  # the archive may be what was lost
        if has_backup_files(archive := open_location(config.archive.url, config.directory)):
            copies.append(archive)
    return copies


def _intact_blocks(store: Store, sequence: int) -> Iterator[bytes]:
    with suppress(DamagedLogError):
        yield from node_blocks_from(store, sequence, store.last_index)


def _build_signed_epochs(found: Backup, writer: BackupWriter) -> None:
    """Builds the epochs that link a node's note to its snapshot, if the archive lacks them."""
    note, last = next(stored_notes(found.storage, ()), None), found.contents.epoch
    if note is not None and last is not None and note.number > last.number:
        with closing(Archiver(found, threads=processor_count())) as archiver:
            archiver.catch_up(writer)


def _open_copy(location: str) -> Storage:
    copy = open_storage(location)
    if isinstance(copy, DirectoryStorage) and (copy.path / DATABASE_DIRECTORY).is_dir():
        copy = DirectoryStorage(copy.path / DATABASE_DIRECTORY)
    with command_errors():
        if not any(name.startswith("epochs/") for name in copy.names()):
            raise InvalidArgument(
                f"{copy} has no epoch files. Expected a directory that contains epochs/."
            )
    return copy


def _create_if_new(storage: Storage, genesis: Genesis) -> None:
    with command_errors():
        if not has_backup_files(storage):
            _open(storage, genesis)


def _open(storage: Storage, genesis: Genesis) -> Backup:
    """Opens or creates a backup, and checks that it is for this ledger."""
    try:
        is_new = storage.read(CONTENTS_FILE) is None
        found = Backup.create(storage, genesis) if is_new else Backup(storage)
    except OSError as error:
        raise CommandFailed(f"Failed to write {storage}: {error.strerror}.") from error
    except (StorageError, LaterFormatError) as error:
        raise CommandFailed(f"Failed to open {storage}: {error}.") from error
    except BackupError as error:
        can_repair = has_backup_files(storage)
        advice = f"Run `tallystick backup {storage} --repair`." if can_repair else ""
        raise CommandFailed(
            f"The backup is incomplete or corrupt: {error}.", advice=advice
        ) from error
    if found.genesis.ledger_id != genesis.ledger_id:
        raise CommandFailed(f"{storage} is a backup of another ledger.")
    return found


def _repair(
    client: Client,
    storage: Storage,
    rate: float,
    copies: Sequence[Storage],
    quorum: int | None,
    *,
    accept_loss: bool,
) -> None:
    try:
        with progress("verifying the epochs") as advance:
            if not search_for_damage(storage, advance, _notify):
                _notify(_NOT_SEARCHED)
        with progress("repairing the epochs") as advance:
            repaired = repair(
                client,
                storage,
                Throttle(rate * MIB),
                copies,
                accept_loss=accept_loss,
                quorum=quorum,
                on_epoch=advance,
            )
    except (NodeError, OSError) as error:
        raise CommandFailed(f"Failed to repair the backup: {error_text(error)}.") from error
    _print_repaired(repaired)


def _print_repaired(names: Sequence[str]) -> None:
    for name in names:
        _notify(f"repaired {name}")


def _notify(text: str) -> None:
    typer.echo(f"tallystick: {for_terminal(text)}", err=True)


def _copy_unless_in_use(
    client: Client, found: Backup, pace: Throttle, quorum: int | None
) -> list[str]:
    """Extends a repaired backup, or leaves that to a running writer, such as `--follow`.

    Returns the warnings for the report.
    """
    try:
        _copy_and_report(client, found, pace, quorum)
    except CommandFailed as error:
        if not isinstance(error.__cause__, StorageInUseError):
            raise
        with command_errors(), found.pinned():
            found.require_files()
        return [_LEFT_TO_WRITER]
    return []


def _copy_and_report(client: Client, found: Backup, pace: Throttle, quorum: int | None) -> None:
    began_s = time.monotonic()
    copied = _copy(client, found, pace, quorum)
    if time.monotonic() - began_s > _LONG_RUN_S:
        copied = _copy(client, found, pace, quorum)
    client.proofs.report_backup(skip=copied.skipped)


def _copy(client: Client, found: Backup, pace: Throttle, quorum: int | None) -> Copied:
    threads = processor_count()
    try:
        with progress("copying the log") as advance:
            if found.contents.epoch is None:
                with closing(BackupWriter(found, threads=threads)) as writer:
                    copied = back_up(client, found, writer, pace, quorum=quorum, on_copied=advance)
            else:
                with closing(Archiver(found, threads=threads)) as archiver:
                    copied, _ = extend_archive(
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
            f"{describe_extent(found)}, but the ledger's log no longer contains all of it: "
            f"{error.details}"
        ) from error
    except (NodeError, OSError, TallystickError) as error:
        why = error.details if isinstance(error, TallystickError) else f"{error_text(error)}."
        raise CommandFailed(
            f"{describe_extent(found)}, but could not be extended: {why}"
        ) from error
    for warning in copied.warnings:
        _notify(warning)
    return copied


def describe_extent(found: Backup) -> str:
    last = found.contents.next_sequence - 1
    if not last:
        return "The backup is empty"
    with suppress(StorageError, OSError):  # the caller may be reporting that very failure
        if found.lost.epochs:
            return f"The backup reaches record {last:,}, without the history that was declared lost"
    return f"The backup is complete up to record {last:,}"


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
    if contents.tree.size:
        signed, last_ns = found.signed_checkpoint(), contents.next_timestamp_ns - 1
        data |= {
            "last_ns": last_ns,
            "tree_root": contents.tree.root().hex(),
            "cosigners": sorted(signed.cosigners) if signed else [],
        }
        signers = (
            f"by {len(signed.cosigners)} of {signed.node_count} nodes" if signed else _UNSIGNED
        )
        facts += [
            ("whole", f"up to record {contents.next_sequence - 1:,}, of {moment(last_ns)}"),
            ("signed", signers),
        ]
    if contents.epoch is not None:
        data["epochs"] = contents.epoch.number
        facts.append(("epochs", f"{contents.epoch.number:,}"))
        if (lost := found.lost).epochs:
            data["lost_history"] = lost.record_ranges(found.epochs)
            facts.append(("declared lost", lost.describe(found.epochs)))
    held = f"yes, {counted(len(keys), 'file')}: keep it secret" if keys else "none"
    return data, [*facts, ("private keys", held)]


def _lacks_signed_start(found: Backup) -> bool:
    """Returns whether history is lost, and no signed snapshot follows it."""
    if not (lost := found.lost.epochs):
        return False
    _, history = read_members(found, found.genesis)
    try:
        return signed_start(found, found.genesis, found.restorations, history).epoch < max(lost)
    except BackupError:
        return True


def _build_report(found: Backup, added: int, warnings: Sequence[str] = ()) -> Report:
    with command_errors():
        data, facts = describe_backup(found)
        if _lacks_signed_start(found):
            warnings = [_NO_SIGNED_START, *warnings]
    if warnings:
        data["warnings"] = warnings
        facts += [("warning", each) for each in warnings]
    came = f"{added:,} envelope{'' if added == 1 else 's'}" if added else "nothing"
    return Report(
        {**data, "added": added},
        f"{describe_extent(found)}; {came} added since the last run.",
        facts,
    )
