"""Audits the ledger's charges against the request traces and price catalogs.

Actual charges come from the auditor's postings. A RESERVE gives the request number (its reference)
and the time at which prices were locked, and the effects of its CAPTUREs give the amount and rate
card. A METER gives all four.

Expected charges come from the trace and the price catalog with its original time windows, computed
in exact fractions and rounded half up once. They use neither the ledger's pricing code nor the
scenarios' own totals.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Final

from tallystick.prices import Served
from tallystick.reading.posting import Side
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy.rate_cards import CardVersion
from tallystick_demo.economy.request_plan import Job, PaymentMethod
from tallystick_demo.economy.scenario_base import ScenarioContext
from tallystick_demo.economy.simulated_day import NS_PER_MS
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import AccountId, CardId
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause

_MINUTE_NS: Final = 60_000_000_000
# A card's start time is computed slightly before the card is signed.
CARD_TOLERANCE_NS: Final = 20 * NS_PER_MS
_HALF: Final = Fraction(1, 2)


@dataclass(frozen=True, slots=True)
class MatchedCharge:
    """A simulated request's charge in the ledger, and its unrounded catalog price, both in
    nano-USD.

    Prices were locked at `at_ns`, from the rate card `version`.
    """

    job: Job
    amount: int
    should_be: Fraction
    at_ns: int
    version: CardVersion

    @property
    def is_right(self) -> bool:
        return self.amount == rounded(self.should_be)


@dataclass(frozen=True, slots=True)
class PostedCharge:
    """A charge in nano-USD from the ledger's postings, before it is matched to a simulated request.

    Prices were locked at `at_ns`.
    """

    payee: AccountId
    card: bytes
    amount: int
    at_ns: int


@dataclass(frozen=True, slots=True)
class MatchedCharges:
    charged: tuple[MatchedCharge, ...]
    problems: tuple[str, ...]


# Causes of the postings that create a hold. PIN is used when grants fund part of it.
PINNING: Final = frozenset({Kind.RESERVE.name, Cause.PIN.name})
NOBODY: Final = AccountId(bytes(16))
NOTHING_READ: Final = MatchedCharges((), ())


def rounded(amount: Fraction) -> int:
    """Rounds a non-negative amount to the nearest integer, with halves rounded up."""
    return (amount + _HALF).__floor__()


def catalog_price(stage: ScenarioContext, job: Job, version: CardVersion, at_ns: int) -> Fraction:
    """Returns a simulated request's unrounded price in nano-USD, according to the price catalog.

    Uses the catalog's original time windows. `at_ns` is the wall-clock time at which prices were
    locked.
    """
    minutes = stage.tariffs.times.moved_minutes if version.prices.has_moved_windows else 0
    served = Served(job.offer.model, at_ns - minutes * _MINUTE_NS)
    return stage.books.card(version.prices, version.date_ns).price(job.usage, served).exact


def read_holds(stage: ScenarioContext, closing: ClosingStatements) -> MatchedCharges:
    """Matches the ledger's holds and captures to the simulated requests that were paid with a
    hold.
    """
    found: dict[int, PostedCharge] = {}
    problems: list[str] = []
    captures = _captures(stage, closing)
    for party in stage.cast.consumers:
        for posting in closing.postings[party.money]:
            if posting.cause not in PINNING or posting.side is not Side.DEBIT:
                continue
            payee, card, amount = captures.pop(posting.origin, (NOBODY, b"", 0))
            if posting.reference in found:
                problems.append(f"request {posting.reference} was reserved twice")
            found[posting.reference] = PostedCharge(payee, card, amount, posting.timestamp_ns)
    problems += [f"unexpected capture of hold {origin.hex()}" for origin in captures]
    return _match_charges(stage, stage.plan.paid_by(PaymentMethod.HOLD), found, problems)


def read_metered(
    stage: ScenarioContext, closing: ClosingStatements, without: Collection[int]
) -> MatchedCharges:
    """Matches the ledger's metered payments to simulated requests, skipping the request numbers in
    `without`.
    """
    found: dict[int, PostedCharge] = {}
    problems: list[str] = []
    for party in stage.cast.providers.values():
        for posting in closing.postings[party.money]:
            if posting.cause != Cause.METER.name or posting.side is not Side.CREDIT:
                continue
            if posting.reference in found:
                problems.append(f"request {posting.reference} was metered twice")
            found[posting.reference] = PostedCharge(
                party.money, posting.card, posting.amount, posting.timestamp_ns
            )
    jobs = [job for job in stage.plan.paid_by(PaymentMethod.METER) if job.number not in without]
    return _match_charges(stage, jobs, found, problems)


def _match_charges(
    stage: ScenarioContext, jobs: Sequence[Job], found: dict[int, PostedCharge], problems: list[str]
) -> MatchedCharges:
    """Matches charges to simulated requests by reference, and reports missing or extra charges."""
    versions = stage.tariffs.by_id
    charged = []
    for job in jobs:
        one = found.pop(job.number, None)
        if one is None or not one.amount:
            problems.append(f"request {job.number} was not billed")
            continue
        version = versions.get(CardId(one.card))
        if version is None or one.payee != stage.cast.providers[job.offer.provider].money:
            problems.append(
                f"request {job.number} was billed by the wrong provider or without a rate card"
            )
            continue
        should_be = catalog_price(stage, job, version, one.at_ns)
        charged.append(MatchedCharge(job, one.amount, should_be, one.at_ns, version))
    problems += [f"unexpected charge for unplanned request {number}" for number in found]
    return MatchedCharges(tuple(charged), tuple(problems))


def _captures(
    stage: ScenarioContext, closing: ClosingStatements
) -> dict[bytes, tuple[AccountId, bytes, int]]:
    """Returns the payee, rate card and total captured amount of each hold."""
    amounts: dict[bytes, int] = defaultdict(int)
    whose: dict[bytes, tuple[AccountId, bytes]] = {}
    for party in stage.cast.providers.values():
        for posting in closing.postings[party.money]:
            if posting.cause == Cause.CAPTURE.name and posting.side is Side.CREDIT:
                amounts[posting.origin] += posting.amount
                whose[posting.origin] = (party.money, posting.card)
    return {origin: (*whose[origin], amount) for origin, amount in amounts.items()}


def check_prices(stage: ScenarioContext, charged: Sequence[MatchedCharge]) -> Iterator[Check]:
    """Checks each charge's amount, rate card version and peak or off-peak pricing."""
    wrong = [each for each in charged if not each.is_right]
    total = sum(each.amount for each in charged)
    off = sum((abs(each.amount - each.should_be) for each in charged), Fraction())
    yield check(
        "charges",
        f"{len(charged):,} charges match the price catalogs to the nano-USD: {total:,} in total, "
        f"with a total rounding difference of {rounded(off):,}",
        (
            f"request {each.job.number} paid {each.amount}, expected {rounded(each.should_be)}"
            for each in wrong
        ),
        count=len(charged),
    )
    yield _check_cards(stage, charged)
    yield _check_hours(stage, charged)


def _check_cards(stage: ScenarioContext, charged: Sequence[MatchedCharge]) -> Check:
    problems = []
    counts: dict[CardId, int] = defaultdict(int)
    for each in charged:
        counts[each.version.id] += 1
        versions = stage.tariffs.versions(each.version.prices.provider)
        later = [one for one in versions if one.effective_from_ns > each.version.effective_from_ns]
        until_ns = min((one.effective_from_ns for one in later), default=each.at_ns + 1)
        if not (
            each.version.effective_from_ns - CARD_TOLERANCE_NS
            <= each.at_ns
            < until_ns + CARD_TOLERANCE_NS
        ):
            problems.append(
                f"request {each.job.number} was priced by a rate card that was not in effect"
            )
    changed = [
        versions
        for each in stage.tariffs.by_id.values()
        for versions in [stage.tariffs.versions(each.prices.provider)]
        if each is not versions[0]
    ]
    told = []
    for before, after in changed:
        told.append(
            f"{before.prices.provider}'s first card priced {counts[before.id]:,} requests and its "
            f"second, from noon, {counts[after.id]:,}"
        )
        if not (counts[before.id] and counts[after.id]):
            problems.append("one of the two rate cards was never used")
    text = f"each rate card applied only while in effect: {'; '.join(told)}"
    return check("cards", text, problems, count=len(changed))


def _check_hours(stage: ScenarioContext, charged: Sequence[MatchedCharge]) -> Check:
    off_ns = stage.tariffs.times.off_peak_ns
    of_hours = [each for each in charged if each.job.offer.has_hours]
    low = [each for each in of_hours if each.at_ns >= off_ns]
    high = [each for each in of_hours if each.at_ns < off_ns]
    problems = [] if low and high else ["only one of the peak and off-peak prices was used"]
    models = " and ".join(sorted({each.job.offer.model for each in of_hours}))
    text = (
        f"{models}: {len(high):,} requests at the peak price and {len(low):,} at the off-peak "
        "price, which started during the run"
    )
    return check("hours", text, problems, count=len(of_hours))


def charges_by_offer(
    charged: Sequence[MatchedCharge],
) -> Mapping[tuple[str, str], list[MatchedCharge]]:
    """Groups charges by provider and model."""
    found: dict[tuple[str, str], list[MatchedCharge]] = defaultdict(list)
    for each in charged:
        found[each.job.offer.provider, each.job.offer.model].append(each)
    return found
