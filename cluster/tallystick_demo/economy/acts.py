"""The base class and shared context for the economy demo's scenarios."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from tallystick import AsyncClient
from tallystick_demo.checks import Check
from tallystick_demo.console import Screen
from tallystick_demo.economy.day import Day
from tallystick_demo.economy.offers import Books
from tallystick_demo.economy.participants import Cast
from tallystick_demo.economy.plan import Job, Plan
from tallystick_demo.economy.rate_cards import Tariffs
from tallystick_demo.economy.statements import Closing
from tallystick_demo.population import Entropy
from tallystick_ledger.ids import AccountId, UnitId


@dataclass(frozen=True, slots=True)
class Stage:
    """The context that all scenarios of the economy demo share.

    `client` signs as the operator by default. `in_flight` limits concurrent requests. Scenarios add
    their own `units` (symbols) and `accounts` (owners' names).
    """

    client: AsyncClient
    plan: Plan
    cast: Cast
    books: Books
    tariffs: Tariffs
    screen: Screen
    in_flight: int
    entropy: Entropy
    units: dict[UnitId, str]
    accounts: dict[AccountId, str]

    @property
    def day(self) -> Day:
        return self.tariffs.times.day

    def price(self, job: Job) -> int:
        """Returns a job's price in nano-USD at its scheduled time.

        Only scenarios use this method. Checks recompute prices independently.
        """
        at_ns = self.day.at_ns(job.day_ms)
        version = self.tariffs.in_force(job.offer.provider, at_ns)
        return self.tariffs.price(version, job.offer, job.usage, at_ns)


@dataclass(frozen=True, slots=True)
class Shown:
    """A table for the final report, with names in the first column and `note` printed below."""

    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    note: str = ""


@dataclass(slots=True)
class Act:
    """Base class for one scenario of the economy demo, with a hook for each phase.

    The hooks run in the order in which they are defined. The labels and values in `told` end the
    report.
    """

    told: dict[str, str] = field(default_factory=dict)

    async def prepare(self, stage: Stage) -> None:
        """Sets up the scenario during the rate cards' notice period, before the day starts."""

    async def day(self, stage: Stage) -> None:
        """Runs during the simulated day, concurrently with the other scenarios."""

    async def evening(self, stage: Stage) -> None:
        """Finishes the scenario after the day ends. Scenarios do this one at a time."""

    def checks(self, stage: Stage, closing: Closing) -> Iterator[Check]:
        del stage, closing
        yield from ()

    def shown(self, stage: Stage, closing: Closing) -> Iterator[Shown]:
        del stage, closing
        yield from ()
