"""`tallystick restore`: verifies a backup and rebuilds nodes from it.

A restore has three steps, and each one verifies the backup first: inspect it, have the
operators sign a restore decision, and rebuild the nodes. The decision is stored in the backup
(`RESTORED`), so that every machine starts from the same one. Its age is measured when the command
starts, because verifying a large backup can take longer than a decision is valid.
"""

import sys
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import Client
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.genesis_file import read_genesis
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import CommandFailed
from tallystick.errors import ConfigurationError, InvalidArgument, TallystickError
from tallystick.keys.keyfile import Signer, read_key_file
from tallystick.profile import find_key, load_profile
from tallystick.texts.escaping import for_terminal
from tallystick.texts.members_files import read_given
from tallystick_admin.backup_locations import open_storage, read_members
from tallystick_admin.commands.audit import read_signed, signed_roots
from tallystick_admin.commands.audit_start import describe_trust, start_of_audit
from tallystick_admin.commands.backup import describe_backup
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.commands.progress import progress
from tallystick_admin.local_cluster import find_local_cluster
from tallystick_admin.saved_keys import LedgerKeys
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore as restoration
from tallystick_ledger.governance.node_recovery import VALID_NS
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import NO_ID, PrincipalId, PublicKey
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.admin.audit import AuditResult
from tallystick_node.admin.key_backup import key_backup_path, restore_missing_files
from tallystick_node.backups.check import Trusted, audit_backup
from tallystick_node.backups.files import Backup
from tallystick_node.backups.final_backup import append_newest_log, retire_nodes_and_sign
from tallystick_node.backups.missing_records import SignedTreeHead, find_missing, split_discarded
from tallystick_node.backups.restore import check_directory, restore_node
from tallystick_node.backups.used_decisions import record_restored_nodes, restored_nodes
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.limits import MIN_KEEP_DAYS
from tallystick_node.peers.identity import IDENTITY_DIRECTORY
from tallystick_node.process_setup import processor_count

_ANSWER_WITHIN_S: Final = 2.0
_SECOND_NS: Final = 1_000_000_000
_USED_DECISION: Final = (
    "This decision has restored the same node before. If that ledger has run, clients will not "
    "notice this restore: move the new directories aside, and restore all nodes with --decide."
)

_Location = Annotated[
    str, typer.Argument(help="Backup directory, or s3://BUCKET/PREFIX.", metavar="BACKUP")
]
_Members = Annotated[
    Path | None,
    typer.Option(
        help="Members file from `tallystick members save`, for checking the --signed files. "
        "Default: the one in the backup."
    ),
]
_Genesis = Annotated[
    Path | None, typer.Option(help="Trusted genesis file. Default: the one in the backup.")
]
_Kept = Annotated[
    list[Path] | None,
    typer.Option(
        "--keep",
        help="Key backup, or a directory of key backups, to check against the backup. Repeatable.",
    ),
]

_Full = Annotated[
    bool,
    typer.Option("--full", help="Start an archive at the genesis, instead of a signed snapshot."),
]
_Yes = Annotated[
    bool,
    typer.Option(
        "--yes", "-y", help="Skip the confirmation prompt before discarding later records."
    ),
]

app = typer.Typer(help="Verify a backup, or restore the ledger from it.")


@app.command()
def restore(
    options: Options,
    directory: _Location,
    nodes: Annotated[
        list[Path] | None,
        typer.Argument(
            help="Node directories to rebuild. Each must contain its keys, or have them in "
            "`keep` next to it.",
            metavar="[NODE]...",
        ),
    ] = None,
    signed: Annotated[
        list[Path] | None,
        typer.Option(
            help="Saved receipt or checkpoint file, to check whether the backup contains its "
            "records. Repeatable."
        ),
    ] = None,
    members: _Members = None,
    decide: Annotated[
        bool,
        typer.Option(
            "--decide",
            help="Sign, as an operator, the decision to continue the ledger from this backup and "
            "discard all later records.",
        ),
    ] = False,
    ended: Annotated[
        list[Path] | None,
        typer.Option(
            help="Directory of a stopped node to retire permanently. If you pass all nodes, no "
            "records can be lost and --decide is not needed."
        ),
    ] = None,
    genesis: _Genesis = None,
    yes: _Yes = False,
    kept: _Kept = None,
    full: _Full = False,
) -> None:
    """Verify a backup and report missing records, or restore the ledger from it.

    Without NODE and --decide, the command only verifies. Exits with code 1 if the backup is
    invalid, or if a key backup given with --keep would not restore its node.
    """
    with _failures_of(directory), ExitStack() as stack:
        found, now_ns = Backup(open_storage(directory)), time.time_ns()
        by_id = {NodeConfig.load(each).raft_id: each for each in ended or ()}
        ends = append_newest_log(found, by_id, threads=processor_count()) if by_id else {}
        stack.enter_context(found.pinned())
        trusted = found.genesis if genesis is None else read_genesis(genesis)
        notes = _valid_decisions(found, now_ns)
        if nodes and not (by_id or decide):
            _require_current(found, notes, now_ns)
        before = [each for each in _parse_decisions(notes) if each.size < found.contents.tree.size]
        _, history = read_given(members, trusted) if members else read_members(found, trusted)
        shown, _ = split_discarded(read_signed(signed or (), history), before)
        start = Trusted() if full else start_of_audit(found, notes, history, "Pass --full")
        # Creating nodes reads the files that they need anyway.
        audited = _check(found, trusted, shown, start.epoch, reads_recent=not nodes)
        lost = find_missing(found.contents.tree.size, shown)
        data, facts = _describe_data_loss(found, lost)
        if found.contents.epoch is not None:
            describe_trust(start, data, facts)
        facts.append(("saved keys", _check_keys(found, kept or ())))
        if by_id:
            notes = _sign_decision(
                found, lambda text: retire_nodes_and_sign(text, found, by_id, ends), lost, now_ns
            )
        elif decide:
            sign = _operator_signer(found, audited.operators, options)
            _confirm_data_loss(found, lost, facts, is_sure=yes, as_json=options.as_json)
            notes = _sign_decision(found, sign, lost, now_ns, nodes or ())
        summary = _describe_state(found, notes, audited)
        if nodes:
            _require_signed(found, notes[-1], audited)
            facts += _rebuild_nodes(found, notes, nodes, from_snapshot=start.epoch > 0)
            summary = (
                f"Restored {counted(len(nodes), 'node')}. Start them once all nodes are restored."
            )
            data["warnings"] = warnings = _problems(found, nodes)
            summary += f" But first: {' '.join(warnings)}" if warnings else ""
    options.report(data, summary, facts)


@contextmanager
def _failures_of(directory: str) -> Iterator[None]:
    try:
        yield
    except (NodeError, LedgerError, OSError) as error:
        raise CommandFailed(f"{directory}: {error_text(error)}.") from error


def _parse_decisions(notes: Sequence[Note]) -> list[Restoration]:
    return [Restoration.parse(note.text) for note in notes]


def _check(
    found: Backup,
    genesis: Genesis,
    shown: Sequence[SignedTreeHead],
    start: int,
    *,
    reads_recent: bool,
) -> AuditResult:
    """Audits the backup after epoch `start`, against its own checkpoint and the given signed files.

    `reads_recent` also verifies the files of the earlier epochs that a restored node would need.

    Raises:
        NodeError: The backup is corrupt or violates the rules.
    """
    size = found.contents.tree.size
    endorsed = found.signed_checkpoint(genesis)
    if endorsed is None:
        raise InvalidArgument("This backup is empty.")
    roots = signed_roots([each for each in shown if each.size <= size])
    roots = {size: endorsed.checkpoint.root} | roots
    epochs = found.epochs
    since_ns = epochs.summary(start).next_timestamp_ns - MIN_KEEP_DAYS * DAY_NS
    recent = [x for x in range(1, start + 1) if epochs.summary(x).next_timestamp_ns >= since_ns]
    with progress("reading the backup") as advance:
        found.verify_checksums(())
        for done, number in enumerate(recent if reads_recent else ()):
            advance(done, len(recent))
            sum(found.scrub(number))
    first, end = epochs.summary(start).next_sequence, found.contents.next_sequence
    with progress("checking the log") as advance:
        return audit_backup(
            found,
            genesis,
            start,
            signed=roots,
            threads=processor_count(),
            on_applied=lambda _, applied: advance(applied.first_sequence - first, end - first),
        )


def _problems(found: Backup, directories: Sequence[Path]) -> list[str]:
    keys = LedgerKeys.from_backup(found)
    return [why for each in directories if (why := keys.problem_with(each, str(found.storage)))]


def _check_keys(found: Backup, paths: Sequence[Path]) -> str:
    """Checks key backups and describes the result. Those of former nodes are skipped.

    Raises:
        CommandFailed: A key backup is missing or would not restore its node.
    """
    if not paths:
        return "not checked: pass them with --keep"
    gone, copies = found.contents.membership(found.genesis).gone, list[Path]()
    for path in paths:
        within = [each.parent for each in sorted(path.glob(f"*/{IDENTITY_DIRECTORY}"))]
        current = [
            each
            for each in within
            if not (each / CONFIG_FILE).exists() or NodeConfig.load(each).raft_id not in gone
        ]
        copies += current or [path]
    if problems := _problems(found, copies):
        raise CommandFailed(
            f"The backup is valid, but some key backups cannot be used. {' '.join(problems)}"
        )
    raft_ids = sorted({NodeConfig.load(each).raft_id for each in copies})
    return f"valid for {counted(len(raft_ids), 'node')}: {', '.join(map(str, raft_ids))}"


def _describe_data_loss(
    found: Backup, lost: Sequence[SignedTreeHead]
) -> tuple[dict[str, object], list[tuple[str, str]]]:
    """Describes the backup, and the records that signed receipts or checkpoints prove are missing
    from it.
    """
    data, facts = describe_backup(found)
    size, last = found.contents.tree.size, found.contents.next_sequence - 1
    data["missing"] = [
        {"file": each.name, "envelopes": each.size - size, "sequence": each.sequence}
        for each in lost
    ]
    for each in lost:
        if each.leaf_index >= size:
            facts.append(("missing", f"record {each.sequence:,}, of {each.name}"))
        else:
            after = f"{counted(each.size - size, 'envelope')} after record {last:,}"
            facts.append(("missing", f"{after}, according to {each.name}"))
    if not lost:
        facts.append(("missing", "nothing, according to the files provided"))
    return data, facts


def _describe_state(found: Backup, notes: Sequence[Note], audited: AuditResult) -> str:
    last = found.contents.next_sequence - 1
    if not notes or not _is_here(found, notes[-1]):
        return f"The backup is complete up to record {last:,}. Nothing was restored."
    if awaited := _describe_missing_signatures(found, notes[-1], audited):
        return f"{awaited}: `tallystick restore {found.storage} --decide`."
    return f"Restore approved: the ledger continues after record {last:,}."


def _describe_missing_signatures(found: Backup, note: Note, audited: AuditResult) -> str:
    """Describes the signatures that a restore decision still needs, or returns ""."""
    decision, membership = (
        restoration.check(note, found.genesis),
        found.contents.membership(found.genesis),
    )
    lacking = decision.lacking(audited.operators.__contains__, audited.operator_quorum, membership)
    return (f"The restore decision needs {counted(lacking, 'more operator')}") if lacking else ""


def _is_here(found: Backup, note: Note) -> bool:
    """Returns whether a restore decision refers to the current end of the backup."""
    decided, tree = Restoration.parse(note.text), found.contents.tree
    return (decided.size, decided.root) == (tree.size, tree.root())


def _is_open(found: Backup, note: Note, now_ns: int) -> bool:
    """Returns whether a restore decision matches the backup and has not expired."""
    decided_ns = Restoration.parse(note.text).time_ns
    return _is_here(found, note) and now_ns - decided_ns <= VALID_NS


def _valid_decisions(found: Backup, now_ns: int) -> tuple[Note, ...]:
    """Returns the backup's restore decisions, omitting the last one if it is both outdated and not
    fully signed.
    """
    notes = found.restorations
    is_dead = (
        notes
        and not _is_open(found, notes[-1], now_ns)
        and restoration.check(notes[-1], found.genesis).missing
    )
    return notes[:-1] if is_dead else notes


def _confirm_data_loss(
    found: Backup,
    lost: Sequence[SignedTreeHead],
    facts: Sequence[tuple[str, str]],
    *,
    is_sure: bool,
    as_json: bool,
) -> None:
    """Asks the operator to confirm the data loss, unless `--yes` was given.

    Raises:
        InvalidArgument: There is no terminal to ask on, and `--yes` was not given.
        typer.Abort: The operator declined.
    """
    if is_sure:
        return
    last = found.contents.next_sequence - 1
    if as_json or not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise InvalidArgument(
            f"Restoring would permanently discard everything after record {last:,}.",
            advice="To confirm, add --yes.",
        )
    for label, value in facts:
        typer.echo(f"{label}  {for_terminal(value)}", err=True)
    known = f", {counted(lost[-1].size - found.contents.tree.size, 'envelope')} at least" * bool(
        lost
    )
    typer.confirm(f"Discard everything after record {last:,}{known}?", abort=True, err=True)


def _sign_decision(
    found: Backup,
    sign: Callable[[str], Note],
    lost: Sequence[SignedTreeHead],
    now_ns: int,
    directories: Sequence[Path] | None = None,
) -> tuple[Note, ...]:
    """Signs the pending restore decision, or a new one, and saves it in the backup.

    `directories` are the nodes that an operator's command goes on to create.
    """
    notes = _valid_decisions(found, now_ns)
    if notes and _is_open(found, notes[-1], now_ns) and not _is_used(found, notes[-1], directories):
        *before, pending = notes
    else:
        genesis, contents, before = found.genesis, found.contents, [*notes]
        text = Restoration(
            origin_of(genesis),
            contents.tree.size,
            contents.tree.root(),
            contents.next_sequence - 1,
            max([time.time_ns(), *((each.at_s + 1) * _SECOND_NS for each in lost)]),
            restoration.hash_of(notes[-1]) if notes else b"",
        ).encode()
        pending = Note(text, ())
    decided = (*before, pending.with_signatures(sign(pending.text).signatures))
    found.write_restorations(decided)
    return decided


def _is_used(found: Backup, decision: Note, directories: Sequence[Path] | None) -> bool:
    """Returns whether an operator starts another restore, instead of continuing this decision's."""
    restored = restored_nodes(found, decision)
    if directories is None or not restored:
        return False
    return not directories or not restored.isdisjoint(_check_directories(found, directories))


def _check_directories(found: Backup, directories: Sequence[Path]) -> list[int]:
    """Completes and checks the directories of the nodes to create, and returns their Raft IDs."""
    for directory in directories:
        if (copy := key_backup_path(directory)).is_dir():
            restore_missing_files(copy, directory)
    raft_ids = [NodeConfig.load(directory).raft_id for directory in directories]
    for directory, raft_id in zip(directories, raft_ids, strict=True):
        check_directory(directory, found, raft_id)
    return raft_ids


def _operator_signer(
    found: Backup, operators: frozenset[PublicKey], options: Options
) -> Callable[[str], Note]:
    """Checks the operator's key and returns a function that signs restore decisions.

    Raises:
        ConfigurationError: No key was given.
        InvalidArgument: The key is not an operator's, or a majority of the nodes is running.
    """
    path = None if options.key is None else find_key(options.key, options.profile)
    if path is None:
        raise ConfigurationError(
            "--decide requires an operator's key.", advice="Pass the key with -k FILE."
        )
    operator = read_key_file(path).key
    if operator.public_key not in operators:
        raise InvalidArgument(f"{path} is not an operator key of this ledger, or it was revoked.")
    _require_ledger_down(found, operator, options.profile)
    return lambda text: restoration.sign(text, found.genesis, operator)


def _require_ledger_down(found: Backup, key: SigningKey, profile: Path | None) -> None:
    """Raises `InvalidArgument` if a majority of the ledger's current voters is still running."""
    membership = found.contents.membership(found.genesis)
    try:
        with Client.from_profile(profile, key=Signer(key, PrincipalId(NO_ID))) as client:
            configured = load_profile(profile).endpoints
            running: set[int] = set()
            # The nodes, their addresses and the CA may have changed. The client tries addresses in
            # turn, and each silent one takes a timeout, so wait that long only if a node is up.
            for timeouts in (1, len({*configured, *client.endpoints}) + 1):
                with suppress(TallystickError):
                    client.proofs.members(deadline_s=timeouts * _ANSWER_WITHIN_S)
                running |= _running_nodes(client, {*configured, *client.endpoints}, found.genesis)
                if not running:
                    return
            with suppress(ConfigurationError):  # the profile has no genesis
                membership = max(membership, client.node_history.newest, key=lambda e: e.number)
    except TallystickError:
        return  # no profile
    voters = running - membership.learners - membership.gone.keys()
    if len(voters) >= membership.majority:
        raise InvalidArgument(
            f"Cannot restore a running ledger: it still has {counted(len(voters), 'node')}.",
            advice="To recover individual nodes, use `tallystick node recover`. If a majority is "
            "lost, stop the remaining nodes first. To test a backup, use another machine without "
            "this profile.",
        )


def _running_nodes(client: Client, addresses: Collection[str], genesis: Genesis) -> set[int]:
    """Returns the Raft IDs of the ledger's nodes that respond, and of their connected peers.

    Peers count because the client may not reach every node: one may have just joined, be slow, or
    be behind a load balancer.
    """

    def seen_from(address: str) -> set[int]:
        with suppress(TallystickError):
            status = client.status(address, deadline_s=_ANSWER_WITHIN_S)
            if status.ledger_id == genesis.ledger_id:
                return {status.raft_id, *(peer.raft_id for peer in status.peers if peer.connected)}
        return set()

    with ThreadPoolExecutor(len(addresses)) as threads:
        return set().union(*threads.map(seen_from, addresses))


def _require_current(found: Backup, notes: Sequence[Note], now_ns: int) -> None:
    """Raises `InvalidArgument` unless the backup's end has an unexpired restore decision."""
    if not notes or not _is_here(found, notes[-1]):
        raise InvalidArgument(
            "The operators have not signed a decision to restore the ledger from this backup.",
            advice="An operator must run the command with --decide.",
        )
    if not _is_open(found, notes[-1], now_ns):
        raise InvalidArgument(
            "The restore decision is more than three days old. If the ledger has advanced since, "
            "these nodes would lose the newer records.",
            advice="To recover individual nodes, use `tallystick node recover`. If a majority "
            "was lost again, sign a new decision with --decide.",
        )


def _require_signed(found: Backup, note: Note, audited: AuditResult) -> None:
    """Raises `InvalidArgument` unless enough current operators have signed a restore decision."""
    if awaited := _describe_missing_signatures(found, note, audited):
        raise InvalidArgument(
            f"{awaited}. Signatures by revoked keys do not count.",
            advice="Send the backup's RESTORED file to the next operator.",
        )


def _rebuild_nodes(
    found: Backup, notes: Sequence[Note], directories: Sequence[Path], *, from_snapshot: bool
) -> list[tuple[str, str]]:
    """Rebuilds each node directory from the backup, and returns report lines for an archive.

    All directories are checked first, so that none is written if one is unusable.
    """
    raft_ids = _check_directories(found, directories)
    is_repeated = not restored_nodes(found, notes[-1]).isdisjoint(raft_ids)
    facts, end = [], found.contents.next_sequence
    for directory, raft_id in zip(directories, raft_ids, strict=True):
        # The node's code logs to standard output, which is for the report.
        with redirect_stdout(sys.stderr), progress(f"restoring node {raft_id}") as advance:
            epoch = restore_node(
                directory,
                found,
                raft_id,
                notes,
                lambda sequence: advance(sequence, end),
                from_snapshot=from_snapshot,
                on_downloaded=advance,
            )
        start = f"the snapshot of epoch {epoch:,}" if epoch else "the genesis"
        facts.append((f"node {raft_id}", f"starts at {start}"))
    if local := find_local_cluster(directories[0]):
        local.sync_after_restore(found)
    record_restored_nodes(found, notes[-1], raft_ids)
    facts = facts if found.contents.epoch else []
    return [*facts, ("warning", _USED_DECISION)] if is_repeated else facts
