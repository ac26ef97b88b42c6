"""Notices that the ledger was restored from a backup, which outdates data derived from history.

Store the restore epoch with the derived data, and read it before the history. A restore between the
two reads is then noticed the next time.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from tallystick.async_client import AsyncClient
from tallystick.base.blocking_calls import run
from tallystick.client import Client
from tallystick.errors import ProtocolError
from tallystick.transport.nodes import GET_CHECKPOINT
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.restore import Restoration, check_all, parse_all
from tallystick_proto.v1 import ledger_pb2


@dataclass(frozen=True, slots=True)
class Restore:
    """The combined effect of the restores since some epoch.

    Attributes:
        epoch: The time of the latest restore decision, in Unix nanoseconds.
        last_sequence: The last record that is certainly unchanged. Later numbers are used again.
    """

    epoch: int
    last_sequence: int


async def restore_since(client: AsyncClient | Client, epoch: int) -> Restore | None:
    """Returns what was restored after an epoch, or None. The first epoch is 0.

    Raises:
        ConnectionFailed, ProtocolError: The read failed.
    """
    # `proofs.restorations` would ask every node, and fail for a profile without the genesis.
    connection, request = client._connection, ledger_pb2.GetCheckpointRequest()  # noqa: SLF001
    response = await connection.reader.ask(GET_CHECKPOINT, request, None, connection.within_s(None))
    try:
        notes = parse_all(response.restorations.decode())
        found = combine([Restoration.parse(note.text) for note in notes], epoch)
        if found and client.genesis is not None:
            check_all(notes, client.genesis)
    except (ProofError, UnicodeDecodeError) as error:
        raise ProtocolError(f"A node returned an invalid restore decision: {error}.") from error
    return found


def blocking_restore_since(client: Client, epoch: int) -> Restore | None:
    return run(restore_since(client, epoch))


def combine(decisions: Sequence[Restoration], epoch: int) -> Restore | None:
    """Combines the decisions that follow an epoch's own."""
    epochs = [0, *(each.time_ns for each in decisions)]
    if epoch not in epochs:  # from a backup that predates the epoch, or else from a stale replica
        return Restore(epochs[-1], 0) if epochs[-1] > epoch else None
    later = decisions[epochs.index(epoch) :]
    return Restore(epochs[-1], min(each.last_sequence for each in later)) if later else None
