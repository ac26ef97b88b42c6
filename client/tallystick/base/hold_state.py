"""What the holds of one client share on one event loop."""

from collections.abc import Awaitable, Callable

from tallystick.base.hold_admission import HoldAdmission
from tallystick.base.hold_renewal import HoldRenewer
from tallystick.keys.keyfile import Signer
from tallystick.reading.quotas import Quotas
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.shared_envelopes import EnvelopeBatcher
from tallystick.transport.submitter import Submitter


class HoldState:
    """Admission, renewal and batching. A batcher is None if its option is off."""

    def __init__(
        self,
        submitter: Submitter,
        background_tasks: BackgroundTasks,
        read_quotas: Callable[[Signer], Awaitable[Quotas]],
        now_ns: Callable[[], int],
        *,
        batch_captures: bool,
        batch_holds: bool,
    ) -> None:
        options = {"batch_captures": batch_captures, "batch_holds": batch_holds}
        unused_options = [name for name, is_on in options.items() if not is_on]
        self.admission = HoldAdmission(read_quotas, now_ns, unused_options)
        self.renewer = HoldRenewer(background_tasks)
        self.capture_batcher = EnvelopeBatcher(submitter) if batch_captures else None
        self.hold_batcher = EnvelopeBatcher(submitter) if batch_holds else None

    def end_holds(self) -> None:
        """Starts to capture all observed usage without delay, because the client is closing."""
        if self.capture_batcher is not None:
            self.capture_batcher.stop_delaying()
        self.renewer.end_all()
