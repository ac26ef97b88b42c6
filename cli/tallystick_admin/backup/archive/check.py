"""Audits a backup from the genesis, or from a snapshot that the caller has a reason to trust.

Every epoch after the start is built again and compared, so the audit also covers the results,
indexes and snapshots in the archive.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial

from tallystick_core import Applied

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.audit.epoch_replay import EpochReplay
from tallystick_admin.backup.audit.replay import AuditError, AuditResult, FileBlocks, audit
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.epochs.builder import Built
from tallystick_node.epochs.notes import SIGNED_FILE
from tallystick_node.epochs.signed_chain import newest_signed_chain
from tallystick_node.epochs.table_file import DamagedFileError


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
    """Returns the newest intact snapshot that a majority has signed, or else the genesis.

    Raises:
        BackupError: No epoch note is valid, or the newest is about other epochs than the backup's.
    """
    size = backup.contents.tree.size
    try:
        found = newest_signed_chain(backup.storage, genesis, restorations, known, kept_size=size)
    except ProofError as error:
        raise BackupError(f"{SIGNED_FILE} cannot be trusted: {error}") from error
    except DamagedFileError:
        found = None
    if found is None:
        return Trusted()
    signed, chain, own = found.signed, found.epochs, backup.epochs
    # The note can be newer than the manifest, if a writer is running.
    common = min(signed.number, len(own.summaries))
    if chain.summaries[:common] != own.summaries[:common]:
        raise BackupError(f"epoch {common} of the backup is not the one that nodes signed")
    epoch = own.newest_intact_snapshot(common)
    last_sequence = own.summary(epoch).next_sequence - 1
    return Trusted(epoch, last_sequence, signed.signers(found.history)) if epoch else Trusted()


def audit_backup(
    backup: Backup,
    genesis: Genesis,
    start: int = 0,
    *,
    signed: Mapping[int, bytes],
    decisions: Sequence[Restoration] = (),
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
        decisions=decisions,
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
