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

    Attributes:
        client: Signs as the operator, unless a scenario passes another signer.
        plan: The planned requests.
        cast: The registered participants.
        books: The public price catalogs.
        tariffs: The published rate cards.
        screen: Prints progress.
        in_flight: Maximum number of concurrent requests.
        entropy: Returns the given number of random bytes.
        units: The symbol of each unit. Scenarios add their own.
        accounts: The owner's name for each account. Scenarios add their own.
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
        """The clock of the simulated day."""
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
    """A table that a scenario adds to the final report.

    Attributes:
        columns: Column titles. The first column holds names, the others numbers.
        rows: One string per column in each row.
        note: A sentence printed below the table.
    """

    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    note: str = ""


@dataclass(slots=True)
class Act:
    """Base class for one scenario of the economy demo, with a hook for each phase.

    The hooks run in the order in which they are defined.

    Attributes:
        told: Labels and values to print at the end of the report.
    """

    told: dict[str, str] = field(default_factory=dict)

    async def prepare(self, stage: Stage) -> None:
        """Sets up the scenario during the rate cards' notice period, before the day starts."""

    async def day(self, stage: Stage) -> None:
        """Runs during the simulated day, concurrently with the other scenarios."""

    async def evening(self, stage: Stage) -> None:
        """Finishes the scenario after the day ends. Scenarios do this one at a time."""

    def checks(self, stage: Stage, closing: Closing) -> Iterator[Check]:
        """Yields the scenario's checks against the closing account statements."""
        del stage, closing
        yield from ()

    def shown(self, stage: Stage, closing: Closing) -> Iterator[Shown]:
        """Yields the tables that the scenario adds to the final report."""
        del stage, closing
        yield from ()
