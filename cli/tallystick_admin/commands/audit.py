"""`tallystick audit`: verifies a ledger by replaying its log."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Annotated, NamedTuple

import typer
from tallystick_core import Applied

from tallystick.errors import InvalidArgument
from tallystick.texts.proof_files import parse_sent
from tallystick.texts.text_files import read_bytes
from tallystick.texts.timestamps import format_instant
from tallystick_admin.backup.archive.check import Trusted, audit_backup
from tallystick_admin.backup.archive.files import Backup, is_backup
from tallystick_admin.backup.archive.missing_records import SignedTreeHead, split_discarded
from tallystick_admin.backup.audit.replay import (
    AuditResult,
    BlockSource,
    FileBlocks,
    NodeBlocks,
    audit,
)
from tallystick_admin.backup.locations import open_storage
from tallystick_admin.backup.signed_files import parse_signed, read_signed, signed_roots
from tallystick_admin.commands.audit_cross_ledger import print_crossings
from tallystick_admin.commands.audit_decisions import read_decisions, require_in_office, superseding
from tallystick_admin.commands.audit_start import (
    describe_trust,
    resumed_start,
    save_progress,
    start_of_audit,
)
from tallystick_admin.commands.error_conversion import command_errors, error_text
from tallystick_admin.cross_ledger_audit.extract import Extract
from tallystick_admin.cross_ledger_audit.reconcile import (
    Payment,
    ReconciledDirection,
    Verdict,
    reconcile_direction,
)
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.genesis_file import read_genesis
from tallystick_cli.support.membership_file_matching import (
    files_for_ledger,
    longest_history,
    origin_in_restored,
)
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_cli.support.progress import progress
from tallystick_ledger.encoding.envelope import Header
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, ENVELOPE_HEADER_BYTES
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.archive.old_log import attach
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import DirectoryStorage, Storage, StorageError
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.process_setup import processor_count
from tallystick_node.storage import Store

_Source = Annotated[
    str,
    typer.Argument(
        help="Log to audit: a backup directory, s3://BUCKET/PREFIX, a stopped node's directory, or "
        "a file from `node export`."
    ),
]
_Other = Annotated[
    str | None,
    typer.Argument(
        help="Log of a second ledger. If given, the payments between the two ledgers are also "
        "checked."
    ),
]
_FromEpoch = Annotated[
    bool,
    typer.Option(
        "--from-epoch",
        help="Start at an archive's newest signed snapshot, which means trusting its signers.",
    ),
]
_Resume = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="File in which to save the progress through an archive. If it exists, the audit "
        "continues from there.",
    ),
]

app = typer.Typer(help="Verify an entire ledger offline.")


@app.command("audit")
def audit_ledger(
    source: _Source,
    other: _Other = None,
    genesis: Annotated[
        list[Path] | None,
        typer.Option(help="Trusted genesis file, one per ledger. Default: the one in SOURCE."),
    ] = None,
    signed: Annotated[
        list[Path] | None,
        typer.Option(
            help="Signed receipt or checkpoint file that the log must be consistent with. "
            "Repeatable."
        ),
    ] = None,
    members: Annotated[
        list[Path] | None,
        typer.Option(
            help="Members file from `tallystick members save`, for verifying the --signed files. "
            "Default: the one in SOURCE."
        ),
    ] = None,
    restored: Annotated[
        list[Path] | None,
        typer.Option(
            help="File with the operators' decisions to restore the ledger from a backup. "
            "Default: the one in SOURCE."
        ),
    ] = None,
    by_specification: Annotated[
        bool,
        typer.Option(
            "--specification",
            help="Also replay the log with the executable specification. Much slower.",
        ),
    ] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print the result as one JSON object.")
    ] = False,
    from_epoch: _FromEpoch = False,
    resume: _Resume = None,
) -> None:
    """Verify every signature, root hash and rule of a ledger by replaying its log.

    With two ledgers, also verify that every cross-ledger payment was either delivered or returned.
    Files passed as options are matched to their ledger automatically.

    Exits with code 1 if a check fails. The error names the first invalid block, and a table lists
    any faulty payments. Exits with code 4 if a capture cites a record beyond the other log.
    """
    files = (genesis or (), signed or (), members or (), restored or ())
    given = AuditInputs(*files, by_specification, from_epoch, resume)
    if from_epoch + (resume is not None) + (by_specification or other is not None) > 1:
        raise InvalidArgument(
            "--from-epoch and --resume cannot be used with each other, with --specification or "
            "with a second ledger."
        )
    if other is None:
        with _open_source(source) as opened:
            ledgers = _load_geneses([opened.path], given.genesis)
            _build_report(_audit(opened, ledgers[0], ledgers, given)).print(as_json=as_json)
        return
    both = audit_both(source, other, given)
    reports = [(str(each.source), _build_report(each)) for each in both.ledgers]
    print_crossings(reports, both.directions, as_json=as_json)
    if both.faults:
        raise typer.Exit(1)
    # A relayer that has not paid can cite a record that no log will ever reach.
    if any(each.with_verdict(Verdict.NOT_JUDGED) for each in both.directions):
        raise typer.Exit(4)


@dataclass(frozen=True, slots=True)
class AuditInputs:
    """The files and options passed to `tallystick audit`."""

    genesis: Sequence[Path] = ()
    signed: Sequence[Path] = ()
    members: Sequence[Path] = ()
    restored: Sequence[Path] = ()
    by_specification: bool = False
    from_epoch: bool = False
    resume: Path | None = None


@dataclass(frozen=True, slots=True)
class AuditedSource:
    """The result of auditing one ledger.

    Attributes:
        source: The path or URL of the log.
        genesis: The ledger's genesis.
        found: The audit's statistics and final hashes.
        restorations: The operators' restore decisions.
        given_up: Signed files that cover records discarded by a restore.
        start: Where the audit of an archive started.
        superseded_by: The first restore that the audited node has missed.
    """

    source: Path | str
    genesis: Genesis
    found: AuditResult
    restorations: Sequence[Restoration]
    given_up: Sequence[tuple[SignedTreeHead, Restoration]]
    start: Trusted | None = None
    superseded_by: Restoration | None = None


@dataclass(frozen=True, slots=True)
class AuditedPair:
    """The result of auditing two ledgers and the payments between them.

    `directions` holds the payments from the first ledger to the second, then the reverse.
    """

    ledgers: tuple[AuditedSource, AuditedSource]
    directions: tuple[ReconciledDirection, ReconciledDirection]

    @property
    def faults(self) -> list[Payment]:
        return [payment for each in self.directions for payment in each.faults]


def audit_both(
    first: Path | str, second: Path | str, given: AuditInputs | None = None
) -> AuditedPair:
    """Audits two ledgers and reconciles the payments between them.

    Faulty payments are returned in the result and do not raise.

    Args:
        first: A backup, a stopped node's directory, or a file from `node export`.
        second: The same for the other ledger.
        given: Additional files. An exported log requires its genesis.

    Raises:
        CommandFailed: A log violates the rules or does not match what the nodes signed.
        InvalidArgument, ConfigurationError: A file is invalid, or both logs are of one ledger.
    """
    given = given or AuditInputs()
    with (
        _open_source(first) as left,
        _open_source(second) as right,
        TemporaryFile() as one,
        TemporaryFile() as other,
    ):
        ledgers = _load_geneses([left.path, right.path], given.genesis)
        if ledgers[0] == ledgers[1]:
            raise InvalidArgument(
                f"A cross-ledger audit needs two ledgers, but {first} and {second} belong to the "
                "same ledger.",
                advice="Audit each one separately.",
            )
        here, there = Extract(ledgers[0].ledger_id, one), Extract(ledgers[1].ledger_id, other)
        audited = (
            _audit(left, ledgers[0], ledgers, given, here.add),
            _audit(right, ledgers[1], ledgers, given, there.add),
        )
        return AuditedPair(
            audited, (reconcile_direction(here, there), reconcile_direction(there, here))
        )


class _OpenSource(NamedTuple):
    """A log to audit. For a bucket, `path` has copies of its small files."""

    name: Path | str
    path: Path
    storage: Storage | None  # of a backup


@contextmanager
def _open_source(location: Path | str) -> Iterator[_OpenSource]:
    storage = open_storage(location)
    if isinstance(storage, DirectoryStorage):
        yield _OpenSource(storage.path, storage.path, storage if is_backup(storage.path) else None)
        return
    with TemporaryDirectory() as directory:
        with command_errors():
            for name in (GENESIS_FILE, RESTORED_FILE, file_name(Backup(storage).genesis.ledger_id)):
                if (content := storage.read(name)) is not None:
                    Path(directory, name).write_bytes(content)
        yield _OpenSource(location, Path(directory), storage)


def _load_geneses(sources: Sequence[Path], paths: Sequence[Path]) -> list[Genesis]:
    """Returns the genesis of each ledger to audit, from `--genesis` or from the directory of its
    backup or node.

    Every given genesis is used, so a source that does not match it fails the audit.
    """
    for source in sources:
        if not source.exists():
            raise InvalidArgument(f"File or directory not found: {source}.")
    given = {each.ledger_id: each for each in map(read_genesis, paths)}
    if len(given) > len(sources):
        raise InvalidArgument(
            f"Too many genesis files: --genesis names {len(given)} ledgers for "
            f"{counted(len(sources), 'log')}."
        )
    claimed = [_claimed_ledger(source) if given else None for source in sources]
    spare = [each for ledger_id, each in given.items() if ledger_id not in claimed]
    found = {at: given[each] for at, each in enumerate(claimed) if each in given}
    for at, source in sorted(enumerate(sources), key=lambda each: each[1].is_dir()):
        if at in found:
            continue
        if not spare and not source.is_dir():
            raise InvalidArgument(
                f"Missing genesis for the exported log {source}.",
                advice="Pass the ledger's genesis file with --genesis.",
            )
        found[at] = spare.pop(0) if spare else read_genesis(source / GENESIS_FILE)
    return [found[at] for at in range(len(sources))]


def _claimed_ledger(source: Path) -> LedgerId | None:
    """Returns the unverified ledger ID stated by the backup, log file or node to audit, or None if
    it is unreadable.
    """
    try:
        if source.is_dir():
            return Genesis.decode((source / GENESIS_FILE).read_bytes()).ledger_id
        with source.open("rb") as file:
            file.seek(BLOCK_HEADER_BYTES)
            return Header.decode(file.read(ENVELOPE_HEADER_BYTES)).ledger_id
    except (OSError, LedgerError):
        return None


def _audit(
    opened: _OpenSource,
    trusted: Genesis,
    among: Sequence[Genesis],
    given: AuditInputs,
    on_applied: Callable[[bytes, Applied], None] = lambda _, __: None,
) -> AuditedSource:
    source, start = opened.path, Trusted()
    history = longest_history(trusted, among, given.members, source)
    paths = files_for_ledger(trusted, among, given.restored, origin_in_restored)
    notes = max((read_decisions(x, history) for x in paths or [source / RESTORED_FILE]), key=len)
    if opened.storage is not None and not paths:
        with suppress(NodeError):  # the audit reports a damaged backup
            notes = notes[: len(Backup(opened.storage).restorations)]
    restorations = [Restoration.parse(each.text) for each in notes]
    kept = read_signed(files_for_ledger(trusted, among, given.signed, _origin_in_signed), history)
    shown, given_up = split_discarded(kept, restorations)
    roots = {each.size: each.root for each in restorations} | signed_roots(shown)
    try:
        backup = None if opened.storage is None else Backup(opened.storage)
        if (given.from_epoch or given.resume) and not (backup and backup.contents.epoch):
            raise InvalidArgument(
                f"{opened.name} is not an archive, which --from-epoch and --resume need.",
                advice="`tallystick backup --follow` turns a backup into an archive.",
            )
        if backup is not None:
            with backup.pinned():
                if given.from_epoch:
                    start = start_of_audit(backup, notes, history, "Omit --from-epoch")
                elif given.resume:
                    start = resumed_start(backup, given.resume)
                if backup.lost.epochs:  # the snapshot's signers vouch for earlier restore points
                    size = backup.epochs.summary(start.epoch).tree_size
                    roots = {x: y for x, y in roots.items() if x >= size} | signed_roots(shown)
                found = _audit_backup(
                    backup, trusted, start, roots, restorations, given, on_applied
                )
        else:
            with _open_blocks(source) as (blocks, total), progress("checking the log") as advance:
                found = audit(
                    trusted,
                    blocks,
                    signed=roots,
                    decisions=restorations,
                    by_specification=given.by_specification,
                    threads=processor_count(),
                    on_block=lambda number: advance(number, total),
                    on_applied=on_applied,
                )
    except (StorageError, OSError) as error:
        raise CommandFailed(f"{opened.name}: {error_text(error)}.") from error
    except NodeError as error:
        raise CommandFailed(
            f"{opened.name}: {error}.", advice="Preserve the files unchanged as evidence."
        ) from error
    require_in_office(notes, found.offices, is_doubted=bool(paths or given_up))
    began = start if backup and backup.contents.epoch else None
    missed = superseding(source, notes)
    return AuditedSource(opened.name, trusted, found, restorations, given_up, began, missed)


def _audit_backup(
    backup: Backup,
    trusted: Genesis,
    start: Trusted,
    roots: dict[int, bytes],
    decisions: Sequence[Restoration],
    given: AuditInputs,
    on_applied: Callable[[bytes, Applied], None],
) -> AuditResult:
    if endorsed := backup.signed_checkpoint(trusted):
        roots = {endorsed.checkpoint.size: endorsed.checkpoint.root} | roots
    with progress("checking the log") as advance:

        def show(block: bytes, applied: Applied) -> None:
            first = start.last_sequence
            advance(applied.first_sequence - first, backup.contents.next_sequence - first)
            on_applied(block, applied)

        return audit_backup(
            backup,
            trusted,
            start.epoch,
            signed=roots,
            decisions=decisions,
            by_specification=given.by_specification,
            threads=processor_count(),
            on_applied=show,
            on_snapshot=partial(save_progress, given.resume),
        )


def _origin_in_signed(path: Path) -> str:
    read = parse_sent(read_bytes(path), parse_signed)
    return Checkpoint.parse((read if isinstance(read, Note) else read.checkpoint).text).origin


@contextmanager
def _open_blocks(source: Path) -> Iterator[tuple[BlockSource, int | None]]:
    """Opens the blocks of a log file or node, with their count if known."""
    if not source.is_dir():
        try:
            with source.open("rb") as file:
                yield FileBlocks(file), None
        except OSError as error:
            raise InvalidArgument(f"Failed to read {source}: {error.strerror}.") from error
        return
    with open_store(source) as store:
        yield NodeBlocks(store), store.commit_index


@contextmanager
def open_store(directory: Path) -> Iterator[Store]:
    """Opens the database of a stopped node. Log that it has deleted is read from its archive.

    Raises:
        NodeError: The database cannot be opened.
    """
    config = NodeConfig.load(directory)
    store = Store.open(directory / DATABASE_DIRECTORY, NodeIdentity.load(directory, config.raft_id))
    try:
        attach(store, config)
        yield store
    finally:
        store.close()


def _build_report(audited: AuditedSource) -> Report:
    found, genesis = audited.found, audited.genesis
    restorations, given_up = audited.restorations, audited.given_up
    first, last = map(format_instant, (found.first_ns, found.last_ns))
    data: dict[str, object] = {
        "ledger_id": genesis.ledger_id.hex(),
        "blocks": found.blocks,
        "envelopes": found.envelopes,
        "records": found.records,
        "signatures": found.signatures,
        "first_ns": found.first_ns,
        "last_ns": found.last_ns,
        "tree_root": found.tree_root.hex(),
        "state_digest": found.state_digest.hex(),
        "compared": found.compared,
        "restored_after": [each.last_sequence for each in restorations],
        "given_up": [each.name for each, _ in given_up],
    }
    facts = [
        ("ledger", genesis.ledger_id.hex()),
        ("time", f"{first} to {last} UTC (log time)"),
        (
            "log",
            f"{found.blocks:,} blocks, {found.envelopes:,} envelopes, {found.records:,} records",
        ),
        ("signatures", f"{found.signatures:,}, all valid"),
        ("tree root", found.tree_root.hex()),
        ("state digest", found.state_digest.hex()),
    ]
    start = audited.start or Trusted()
    if audited.start is not None:
        describe_trust(start, data, facts)
    if found.compared:
        sizes = ", ".join(f"{size:,}" for size in found.compared)
        facts.append(("signed", f"matches the signed checkpoints at {sizes} envelopes"))
    for restoration in restorations:
        when = f"approved by the operators on {moment(restoration.time_ns)}"
        facts.append(("restored", f"after record {restoration.last_sequence:,}; {when}"))
    for each, restoration in given_up:
        gone = counted(each.size - restoration.size, "envelope")
        facts.append(("discarded", f"{gone} that {each.name} covers"))
    if (missed := audited.superseded_by) and found.tree_size > missed.size:
        data["discarded_after"] = last_kept = missed.last_sequence
        gone = counted(found.tree_size - missed.size, "envelope")
        facts.append(("discarded", f"this node's {gone} after record {last_kept:,}"))
    after = f" after record {start.last_sequence:,}" if start.epoch else ""
    return Report(data, f"Audit passed: every record{after} follows the rules.", facts)
