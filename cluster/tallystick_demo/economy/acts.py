"""The base class of acts, and what they share."""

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
    """What all acts share.

    Attributes:
        client: Signs as the operator, unless an act passes another signer.
        plan: The planned requests.
        cast: The registered parties.
        books: The public price books.
        tariffs: The published cards.
        screen: Prints the progress.
        in_flight: How many requests may be under way at a time.
        entropy: Returns so many random bytes.
        units: Symbols of all units; acts add theirs.
        accounts: The owner of each account; acts add theirs.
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
        """When it is."""
        return self.tariffs.times.day

    def price(self, job: Job) -> int:
        """What a request costs by the card in force at its time, in nano-USD.

        For acts: checks compute it anew.
        """
        at_ns = self.day.at_ns(job.day_ms)
        version = self.tariffs.in_force(job.offer.provider, at_ns)
        return self.tariffs.price(version, job.offer, job.usage, at_ns)


@dataclass(frozen=True, slots=True)
class Shown:
    """A table of an act's own.

    Attributes:
        columns: Their titles: names first, then numbers.
        rows: As many texts each.
        note: A sentence below it.
    """

    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    note: str = ""


@dataclass(slots=True)
class Act:
    """Something that is shown. Its parts run in this order; all acts share the day.

    Attributes:
        told: Lines for the end of the report: labels and values.
    """

    told: dict[str, str] = field(default_factory=dict)

    async def prepare(self, stage: Stage) -> None:
        """Before midnight, while the cards' notice runs."""

    async def day(self, stage: Stage) -> None:
        """From midnight on."""

    async def evening(self, stage: Stage) -> None:
        """When the day is over; one act after the other."""

    def checks(self, stage: Stage, closing: Closing) -> Iterator[Check]:
        """Checks the act against what the auditor read."""
        del stage, closing
        yield from ()

    def shown(self, stage: Stage, closing: Closing) -> Iterator[Shown]:
        """Tables to print after the checks."""
        del stage, closing
        yield from ()
