"""The base class and shared context for the economy demo's scenarios."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from tallystick import AsyncClient
from tallystick_demo.check_results import Check
from tallystick_demo.console import Screen
from tallystick_demo.economy.model_prices import Catalogs
from tallystick_demo.economy.participants import Participants
from tallystick_demo.economy.rate_cards import RateCards
from tallystick_demo.economy.request_plan import Job, Plan
from tallystick_demo.economy.simulated_day import Day
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_demo.participants import Entropy
from tallystick_ledger.ids import AccountId, UnitId


@dataclass(frozen=True, slots=True)
class ScenarioContext:
    """The context that all scenarios of the economy demo share.

    `client` signs as the operator by default. `in_flight` limits concurrent requests. Scenarios add
    their own `units` (symbols) and `accounts` (owners' names).
    """

    client: AsyncClient
    plan: Plan
    cast: Participants
    books: Catalogs
    tariffs: RateCards
    screen: Screen
    in_flight: int
    entropy: Entropy
    units: dict[UnitId, str]
    accounts: dict[AccountId, str]

    @property
    def day(self) -> Day:
        return self.tariffs.times.day

    def price(self, job: Job) -> int:
        """Returns the price of a simulated request (job) at its scheduled time, in nano-USD.

        Only scenarios use this method. Checks recompute prices independently.
        """
        at_ns = self.day.at_ns(job.day_ms)
        version = self.tariffs.effective_card(job.offer.provider, at_ns)
        return self.tariffs.price(version, job.offer, job.usage, at_ns)


@dataclass(frozen=True, slots=True)
class ReportTable:
    """A table for the demo's final report. The first column holds names, and `note` is printed
    below the table.
    """

    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    note: str = ""


@dataclass(slots=True)
class Scenario:
    """Base class for one scenario of the economy demo, with a hook for each phase.

    The hooks run in the order in which they are defined. The labels and values in `told` end the
    report.
    """

    told: dict[str, str] = field(default_factory=dict)

    async def prepare(self, stage: ScenarioContext) -> None:
        """Sets up the scenario before the simulated day starts, while the rate cards are not yet in
        effect.
        """

    async def day(self, stage: ScenarioContext) -> None:
        """Runs during the simulated day, concurrently with the other scenarios."""

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Finishes the scenario after the simulated day ends. The scenarios finish one at a
        time.
        """

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        del stage, closing
        yield from ()

    def report_tables(
        self, stage: ScenarioContext, closing: ClosingStatements
    ) -> Iterator[ReportTable]:
        del stage, closing
        yield from ()
