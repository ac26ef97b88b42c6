"""Notices that the ledger was restored from a backup, which outdates data derived from history.

Store the restore epoch with the derived data, and read it before the history. A restore between the
two reads is then noticed the next time.
"""

from tallystick.async_client import AsyncClient
from tallystick.base.blocking_calls import run
from tallystick.client import Client
from tallystick.reading.cursors import Restore, combine

__all__ = ["Restore", "blocking_restore_since", "restore_since"]


async def restore_since(client: AsyncClient | Client, epoch: int) -> Restore | None:
    """Returns what was restored after an epoch, or None. The first epoch is 0.

    Raises:
        ConnectionFailed, ProtocolError: The read failed.
    """
    # `proofs.restorations` would ask every node, and fail for a profile without the genesis.
    connection = client._connection  # noqa: SLF001
    return combine((await connection.changes.restores(connection.within_s(None))).decisions, epoch)


def blocking_restore_since(client: Client, epoch: int) -> Restore | None:
    return run(restore_since(client, epoch))
