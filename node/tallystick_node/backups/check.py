"""Audits a backup from the genesis, or from a snapshot that the caller has a reason to trust.

Every epoch after the start is built again and compared, so the audit also covers the results,
indexes and snapshots in the archive.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial

from tallystick_core import Applied

from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.audit import AuditError, AuditResult, FileBlocks, audit
from tallystick_node.backups.files import Backup, BackupError
from tallystick_node.epochs.builder import Built
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.notes import SIGNED_FILE, read_signed
from tallystick_node.epochs.replay import EpochReplay


@dataclass(frozen=True, slots=True)
class Trusted:
    """Where an audit starts: after the snapshot of `epoch`, or for 0 at the genesis.

    `signers` are the nodes that vouch for the snapshot, if any.
    """

    epoch: int = 0
    last_sequence: int = 0
    signers: frozenset[int] = frozenset()


def signed_start(
    backup: Backup, genesis: Genesis, restorations: Sequence[Note], known: History
) -> Trusted:
    """Returns the newest snapshot that a majority has signed, or else the genesis.

    Raises:
        BackupError: The epoch note is invalid, or is about other epochs than the backup's.
    """
    try:
        found = read_signed(backup.storage, genesis, restorations, known)
    except ProofError as error:
        raise BackupError(f"{SIGNED_FILE} cannot be trusted: {error}") from error
    if found is None:
        return Trusted()
    signed, _, members = found
    with backup.reading():
        chain = Epochs.load(backup.storage.read_range, signed.number, signed.name)
    own = backup.epochs
    # The note can be newer than the manifest, if a writer is running.
    common = min(signed.number, len(own.summaries))
    if chain.summaries[:common] != own.summaries[:common]:
        raise BackupError(f"epoch {common} of the backup is not the one that nodes signed")
    history = max(known, History.kept(members), key=lambda each: len(each.steps))
    epoch = own.newest_snapshot(common)
    last_sequence = own.summary(epoch).next_sequence - 1
    return Trusted(epoch, last_sequence, signed.signers(history)) if epoch else Trusted()


def audit_backup(
    backup: Backup,
    genesis: Genesis,
    start: int = 0,
    *,
    signed: Mapping[int, bytes],
    by_specification: bool = False,
    threads: int = 1,
    on_applied: Callable[[bytes, Applied], None] = lambda _, __: None,
    on_snapshot: Callable[[int, bytes], None] = lambda _, __: None,
) -> AuditResult:
    """Audits the log after the snapshot of epoch `start`. Other arguments are as for `audit`.

    `on_snapshot` gets the number and name of each verified epoch that has a snapshot.

    Raises:
        NodeError: The backup is damaged, or a check failed.
    """

    def verify_files(built: Built) -> None:
        if built.number <= len(epochs.summaries):
            sum(backup.scrub(built.number))
            if built.summary.has_snapshot:
                on_snapshot(built.number, built.summary.name)

    run = partial(
        audit,
        genesis,
        signed=signed,
        by_specification=by_specification,
        threads=threads,
        on_applied=on_applied,
    )
    epochs = backup.epochs
    if not epochs.summaries:
        with backup.log() as joined:
            return run(FileBlocks(joined))
    with (
        backup.blocks(start) as blocks,
        closing(EpochReplay(genesis, epochs, start, verify_files)) as replay,
    ):
        found = run(blocks, replay=replay)
        if len(replay.builder.summaries) < len(epochs.summaries):
            raise AuditError(0, f"the log ends before epoch {len(epochs.summaries)} does")
    return found
