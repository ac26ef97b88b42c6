"""What the holds of one client share on one event loop."""

import asyncio
from functools import partial

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.holding._admission import HoldAdmission
from tallystick.holding._renewal import HoldRenewer
from tallystick.keys.keyfile import Signer
from tallystick.reading.quotas import Quotas, read_quotas
from tallystick.reading.read_requests import Reader
from tallystick.transport.shared_envelopes import EnvelopeBatcher
from tallystick_ledger.records import Kind


class HoldState:
    """Admission, renewal and batching. A batcher is None if its option is off.

    It keeps no reference to the connection, so that a dropped client is freed at once.
    """

    def __init__(self, connection: Connection) -> None:
        submitter, read = connection.submitter, partial(_read_own_quotas, connection.reader)
        # `shared_kinds` are the kinds of record that several calls may send in one envelope.
        batch_captures = Kind.CAPTURE in connection.shared_kinds
        batch_holds = Kind.RESERVE in connection.shared_kinds
        options = {"batch_captures": batch_captures, "batch_holds": batch_holds}
        # If admission refuses a hold, its error advises turning these options on.
        unused_options = [name for name, is_on in options.items() if not is_on]
        self.admission = HoldAdmission(read, connection.ledger_time.now_ns, unused_options)
        self.renewer = HoldRenewer(connection.background_tasks)
        self.capture_batcher = EnvelopeBatcher(submitter) if batch_captures else None
        self.hold_batcher = EnvelopeBatcher(submitter) if batch_holds else None

    def finish(self) -> None:
        """Starts to capture all observed usage without delay, because the client is closing."""
        if self.capture_batcher is not None:
            self.capture_batcher.stop_delaying()
        self.renewer.end_all()

    def close(self) -> None:
        self.admission.close()


def hold_state(connection: Connection) -> HoldState:
    """Returns what a client's holds share on the running event loop."""
    state = connection.loop_state
    if not isinstance(state, HoldState) or asyncio.get_running_loop() is not connection.loop:
        state = connection.loop_state = HoldState(connection)
    return state


async def _read_own_quotas(reader: Reader, signer: Signer) -> Quotas:
    return await read_quotas(reader, signer.principal, signer.key, limits.QUOTAS_DEADLINE_S)
