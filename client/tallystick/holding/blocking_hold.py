"""An open hold of a program without an event loop."""

from collections.abc import Callable
from functools import wraps
from types import TracebackType
from typing import Concatenate, ParamSpec, Self, TypeVar

from tallystick.base.blocking_calls import Blocking, awaited, background_loop, returning, run, waits
from tallystick.errors import TallystickError
from tallystick.holding.reservation import Hold, Reservation
from tallystick.results import Receipt
from tallystick_ledger.ids import HoldId, TimestampNs

_Twin_co = TypeVar("_Twin_co", covariant=True)
_P = ParamSpec("_P")


class BlockingHold(Blocking[Hold]):
    """An open hold of this process; see `tallystick.Hold`."""

    def __init__(self, hold: Hold) -> None:
        """Made by `client.holds.reserve`."""
        super().__init__(hold)

    @property
    def id(self) -> HoldId:
        """16 bytes."""
        return self._twin.id

    @property
    def receipt(self) -> Receipt:
        """The receipt of its RESERVE; raises LookupError if another process sent that."""
        return self._twin.receipt

    @property
    def capture_receipt(self) -> Receipt | None:
        """The receipt of the last CAPTURE by this process, which names the total; None for none."""
        return self._twin.capture_receipt

    @property
    def maximum(self) -> int:
        """The most that can be captured."""
        return self._twin.maximum

    @property
    def expires_at_ns(self) -> TimestampNs:
        """When the hold expires."""
        return self._twin.expires_at_ns

    @property
    def captured(self) -> int:
        """How much this process has captured."""
        return self._twin.captured

    @property
    def is_open(self) -> bool:
        """Whether this process has not ended it; it may have expired."""
        return self._twin.is_open

    @property
    def observed(self) -> int:
        """How much its end will capture: what was observed, up to the maximum."""
        return self._twin.observed

    @property
    def room(self) -> int:
        """How much more can be used before the hold must grow."""
        return self._twin.room

    @property
    def is_cut(self) -> bool:
        """Whether the usage exceeded the hold, so that the stream had to end."""
        return self._twin.is_cut

    observe = waits(Hold.observe)
    observe_usage = waits(Hold.observe_usage)
    extend = waits(Hold.extend)
    capture = waits(Hold.capture)
    release = waits(Hold.release)
    end = waits(Hold.end)

    def __enter__(self) -> Self:
        """Returns the hold itself, and extends it until the block ends."""
        background_loop().call_soon_threadsafe(self._twin.keep_open)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Charges what was observed and releases the rest, if this process has the payee's key."""
        try:
            self.end(is_complete=error is None)
        except TallystickError as problem:
            if error is None:
                raise
            error.add_note(f"The hold {self.id.hex()} was not charged: {problem}")


def opens(
    method: Callable[Concatenate[_Twin_co, _P], Reservation],
) -> Callable[Concatenate[Blocking[_Twin_co], _P], BlockingHold]:
    """Makes a method that waits for the hold and returns it."""

    @wraps(method)
    def opening(self: Blocking[_Twin_co], /, *args: _P.args, **kwargs: _P.kwargs) -> BlockingHold:
        return BlockingHold(run(awaited(method(self._twin, *args, **kwargs))))

    return returning(BlockingHold, opening)
