"""Notices that a shop is older than its backup, as after a disk snapshot has returned.

Such a shop would sell with old balances, and its copies would replace the newer ones. It may have
sold since, so the comparison uses hashes and IDs instead of counts. Only authentic files count as
evidence.
"""

from contextlib import closing

from tallystick import ConfigurationError
from tallystick.errors import LedgerForked
from tallystick_cluster.shop import contents, limits
from tallystick_cluster.shop.backup_files import CopyHeader
from tallystick_cluster.shop.directory import Progress, Shop
from tallystick_gateway.store.database import Database
from tallystick_ledger.proofs.signed_notes import Note


class ShopOutdatedError(ConfigurationError):
    """The backup has records or changes that the shop lacks."""

    default_advice = "To go on with it anyway, pass --backup with a new location."


def require_changes(shop: Shop, audit_entry: tuple[int, str]) -> None:
    """Raises `ShopOutdatedError` unless the database has this entry of the audit log."""
    with closing(Database(shop.gateway, is_visitor=True)) as database:
        if not contents.has_audit_entry(database, audit_entry):
            raise ShopOutdatedError(f"The database of {shop.gateway} is older than its backup.")


def require_copy(shop: Shop, own: Progress, copy: CopyHeader) -> None:
    """Raises `ShopOutdatedError` if a copy has changes or settings that the shop lacks."""
    if copy.number <= own.copy_number:
        return
    require_changes(shop, copy.audit_entry)
    # A copy with a later entry is the shop's own: a full disk may have kept `own` from being saved.
    if 0 < own.begun_copy_number < copy.number and copy.audit_entry == own.audit_entry:
        raise ShopOutdatedError(
            f"{shop.directory} is older than its backup's copy of the settings."
        )


def require_records(shop: Shop, last_sequence: int, checkpoint: str) -> None:
    """Raises `ShopOutdatedError` unless the ledger has this record, and extends the checkpoint.

    Raises:
        TallystickError, LedgerError: The ledger is unreachable, or the checkpoint is not authentic.
    """
    outdated = f"The ledger in {shop.directory} is older than its backup"
    with shop.auditor() as client:
        found = client.status(linearizable=True, deadline_s=limits.SLOW_START_S)
        if found.next_sequence <= last_sequence:
            raise ShopOutdatedError(
                f"{outdated}: it ends at record {found.next_sequence - 1:,} instead of "
                f"{last_sequence:,}."
            )
        if not checkpoint:
            return
        client.proofs.members()
        endorsement = client.node_history.check(note := Note.parse(checkpoint))
        endorsement.require(1)
        if found.tree_size < endorsement.checkpoint.size:
            raise ShopOutdatedError(f"{outdated}: it lacks the backup's last records.")
        try:
            client.proofs.checkpoint(since=note, quorum=1)
        except LedgerForked as error:
            raise ShopOutdatedError(f"{outdated}, and has continued differently.") from error
