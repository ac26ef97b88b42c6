"""Load drivers, which send requests to a cluster in different ways."""

from typing import Protocol

from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer


class Driver(Protocol):
    """Sends load for one measurement at the pace that a `Pacer` sets. Not reusable."""

    @property
    def outcome(self) -> Outcome:
        """The counts and latencies collected so far."""

    async def run(self, pacer: Pacer) -> None:
        """Connects, starts the pacer, sends until it stops, and awaits all responses."""
