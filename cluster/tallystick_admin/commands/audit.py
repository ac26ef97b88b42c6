"""`tallystick audit`: verifies a ledger by replaying its log."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import Annotated

import typer
from tallystick_core import Applied

from tallystick.cli.support.formatting import counted, moment
from tallystick.cli.support.genesis_file import read_genesis
from tallystick.cli.support.membership_file_matching import (
    files_for_ledger,
    longest_history,
    origin_in_restored,
)
from tallystick.cli.support.output import CommandFailed, Report
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.members_files import GET_ONE
from tallystick.texts.proof_files import parse_sent
from tallystick.texts.text_files import read_text
from tallystick.texts.timestamps import format_instant
from tallystick_admin.commands.audit_cross_ledger import print_crossings
from tallystick_admin.commands.progress import progress
from tallystick_admin.cross_ledger_audit.extract import Extract
from tallystick_admin.cross_ledger_audit.reconcile import (
    Payment,
    ReconciledDirection,
    reconcile_direction,
)
from tallystick_ledger.encoding.envelope import Header
from tallystick_ledger.errors import LedgerError, ProofError, SavedTextError, UnknownNodesError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration, check_all, parse_all
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, ENVELOPE_HEADER_BYTES
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.receipts import FIRST_LINE, SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.audit import AuditResult, BlockSource, FileBlocks, NodeBlocks, audit
from tallystick_node.backups.files import Backup, is_backup
from tallystick_node.backups.missing_records import SignedTreeHead, read_tree_head, split_discarded
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.process_setup import processor_count
from tallystick_node.storage import Store

app = typer.Typer(help="Verify an entire ledger offline.")


@app.command("audit")
def audit_ledger(
    source: Annotated[
        Path,
        typer.Argument(
            help="Log to audit: a backup, a stopped node's directory, or a file from `node export`."
        ),
    ],
    other: Annotated[
        Path | None,
        typer.Argument(
            help="Log of a second ledger. If given, the payments between the two ledgers are "
            "also checked."
        ),
    ] = None,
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
) -> None:
    """Verify every signature, root hash and rule of a ledger by replaying its log.

    With two ledgers, also verify that every cross-ledger payment was either delivered or returned.
    Files passed as options are matched to their ledger automatically.

    Exits with code 1 if a check fails. The error names the first invalid block, and a table lists
    any faulty payments.
    """
    given = AuditInputs(
        genesis or (), signed or (), members or (), restored or (), by_specification
    )
    if other is None:
        ledgers = _load_geneses([source], given.genesis)
        _build_report(_audit(source, ledgers[0], ledgers, given)).print(as_json=as_json)
        return
    both = audit_both(source, other, given)
    reports = [(str(each.source), _build_report(each)) for each in both.ledgers]
    print_crossings(reports, both.directions, as_json=as_json)
    if both.faults:
        raise typer.Exit(1)


@dataclass(frozen=True, slots=True)
class AuditInputs:
    """The files and options passed to `tallystick audit`."""

    genesis: Sequence[Path] = ()
    signed: Sequence[Path] = ()
    members: Sequence[Path] = ()
    restored: Sequence[Path] = ()
    by_specification: bool = False


@dataclass(frozen=True, slots=True)
class AuditedSource:
    """The result of auditing one ledger.

    Attributes:
        source: The path of the log.
        genesis: The ledger's genesis.
        found: The audit's statistics and final hashes.
        restorations: The operators' restore decisions.
        given_up: Signed files that cover records discarded by a restore.
    """

    source: Path
    genesis: Genesis
    found: AuditResult
    restorations: Sequence[Restoration]
    given_up: Sequence[tuple[SignedTreeHead, Restoration]]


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


def audit_both(first: Path, second: Path, given: AuditInputs | None = None) -> AuditedPair:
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
    ledgers = _load_geneses([first, second], given.genesis)
    if ledgers[0] == ledgers[1]:
        raise InvalidArgument(
            f"A cross-ledger audit needs two ledgers, but {first} and {second} belong to the same "
            "ledger.",
            advice="Audit each one separately.",
        )
    with TemporaryFile() as one, TemporaryFile() as other:
        here, there = Extract(ledgers[0].ledger_id, one), Extract(ledgers[1].ledger_id, other)
        audited = (
            _audit(first, ledgers[0], ledgers, given, here.add),
            _audit(second, ledgers[1], ledgers, given, there.add),
        )
        return AuditedPair(
            audited, (reconcile_direction(here, there), reconcile_direction(there, here))
        )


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
    source: Path,
    trusted: Genesis,
    among: Sequence[Genesis],
    given: AuditInputs,
    on_applied: Callable[[bytes, Applied], None] = lambda _, __: None,
) -> AuditedSource:
    decisions = files_for_ledger(trusted, among, given.restored, origin_in_restored)
    restorations = max(
        (_read_restorations(path, trusted) for path in decisions or [source / RESTORED_FILE]),
        key=len,
    )
    history = longest_history(trusted, among, given.members, source)
    kept = read_signed(files_for_ledger(trusted, among, given.signed, _origin_in_signed), history)
    shown, given_up = split_discarded(kept, restorations)
    roots = {each.size: each.root for each in restorations} | signed_roots(shown)
    try:
        if is_backup(source) and (endorsed := Backup(source).signed_checkpoint(trusted)):
            tree = endorsed.checkpoint
            roots = {tree.size: tree.root} | roots
        with _open_blocks(source) as (blocks, total), progress("checking the log") as advance:
            found = audit(
                trusted,
                blocks,
                signed=roots,
                by_specification=given.by_specification,
                threads=processor_count(),
                on_block=lambda number: advance(number, total),
                on_applied=on_applied,
            )
    except NodeError as error:
        raise CommandFailed(
            f"{source}: {error}.", advice="Preserve the files unchanged as evidence."
        ) from error
    return AuditedSource(source, trusted, found, restorations, given_up)


def _origin_in_signed(path: Path) -> str:
    read = parse_sent(path.read_bytes(), _parse)
    return Checkpoint.parse((read if isinstance(read, Note) else read.checkpoint).text).origin


@contextmanager
def _open_blocks(source: Path) -> Iterator[tuple[BlockSource, int | None]]:
    """Opens the blocks of a backup, log file or node, with their count if known."""
    if is_backup(source):
        with Backup(source).log() as joined:
            yield FileBlocks(joined), None
        return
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
    """Opens the database of a stopped node.

    Raises:
        NodeError: The database cannot be opened.
    """
    identity = NodeIdentity.load(directory, NodeConfig.load(directory).raft_id)
    store = Store.open(directory / DATABASE_DIRECTORY, identity)
    try:
        yield store
    finally:
        store.close()


def signed_roots(signed: Iterable[SignedTreeHead]) -> dict[int, bytes]:
    """Maps each signed log size to its Merkle root, and raises if one size has two different
    roots.
    """
    found: dict[int, SignedTreeHead] = {}
    for each in signed:
        other = found.setdefault(each.size, each)
        if other.root != each.root:
            raise CommandFailed(
                f"{other.name} and {each.name} have different root hashes for the same "
                f"{each.size:,} envelopes: the nodes have signed two conflicting logs.",
                advice="Keep both files as evidence.",
            )
    return {size: each.root for size, each in found.items()}


def read_signed(paths: Iterable[Path], history: History) -> list[SignedTreeHead]:
    """Reads and verifies signed receipts and checkpoints from files.

    Raises:
        ConfigurationError: A file is unreadable or not signed by this ledger's nodes.
    """
    found = []
    for path in paths:
        try:
            found.append(read_tree_head(str(path), parse_sent(path.read_bytes(), _parse), history))
        except OSError as error:
            raise ConfigurationError(f"Failed to read {path}: {error.strerror}.") from error
        except UnknownNodesError as error:
            raise ConfigurationError(f"Cannot verify {path}: {error}.", advice=GET_ONE) from error
        except (ProofError, SavedTextError) as error:
            raise ConfigurationError(f"{path} failed verification: {error}.") from error
    return found


def _parse(text: str) -> SignedReceipt | Note:
    return SignedReceipt.parse(text) if text.startswith(FIRST_LINE) else Note.parse(text)


def _read_restorations(path: Path, genesis: Genesis) -> tuple[Restoration, ...]:
    """Reads and verifies restore decisions. Returns () if the file does not exist.

    Raises:
        CommandFailed: The file is not a valid decision of the operators.
    """
    if not path.is_file():
        return ()
    try:
        return check_all(parse_all(read_text(path)), genesis)
    except ProofError as error:
        raise CommandFailed(f"{path} is not a valid restore decision: {error}.") from error


def _build_report(audited: AuditedSource) -> Report:
    found, genesis = audited.found, audited.genesis
    restorations, given_up = audited.restorations, audited.given_up
    first, last = map(format_instant, (found.first_ns, found.last_ns))
    data = {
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
    if found.compared:
        sizes = ", ".join(f"{size:,}" for size in found.compared)
        facts.append(("signed", f"matches the signed checkpoints at {sizes} envelopes"))
    for restoration in restorations:
        when = f"approved by the operators on {moment(restoration.time_ns)}"
        facts.append(("restored", f"after record {restoration.last_sequence:,}; {when}"))
    for each, restoration in given_up:
        gone = counted(each.size - restoration.size, "envelope")
        facts.append(("discarded", f"{gone} that {each.name} covers"))
    return Report(data, "Audit passed: every record follows the rules.", facts)
