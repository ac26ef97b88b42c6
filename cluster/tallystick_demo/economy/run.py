"""Runs the economy demo from cluster startup to the final checks.

Steps: create the cluster → start three nodes → register the participants → publish the rate cards
and prepare the scenarios → run the day → run the evening → wait for the nodes to converge → read
all statements → run the checks. The nodes are always stopped, even after an error.
"""

import asyncio
import os
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.profile import KEYS_DIRECTORY
from tallystick.reading.posting import Posting
from tallystick_cli.support.address_book import FILE_NAME, AccountEntry, AddressBook, UnitEntry
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_demo import options as place
from tallystick_demo.check_results import Check, check
from tallystick_demo.console import Screen
from tallystick_demo.data import load_weights
from tallystick_demo.data.request_traces import Trace, load_arrivals
from tallystick_demo.economy.agents import Agents
from tallystick_demo.economy.audit import check_prices
from tallystick_demo.economy.corrections import Corrections
from tallystick_demo.economy.hold_payments import HoldPayments
from tallystick_demo.economy.metered_payments import MeteredPayments
from tallystick_demo.economy.model_prices import Catalogs
from tallystick_demo.economy.netting import Netting
from tallystick_demo.economy.participants import Participants, deposit_funds, register
from tallystick_demo.economy.rate_cards import RateCards, max_price_nano, set_times
from tallystick_demo.economy.report import print_intro, show_prices
from tallystick_demo.economy.report_statistics import (
    EconomyStatistics,
    consumer_totals,
    model_totals,
    provider_totals,
)
from tallystick_demo.economy.request_plan import Plan, make_plan
from tallystick_demo.economy.scenario_base import Scenario, ScenarioContext
from tallystick_demo.economy.simulated_day import wait_until
from tallystick_demo.economy.statements import ClosingStatements, read_books
from tallystick_demo.economy.subsidies import Subsidies
from tallystick_demo.economy.vouchers import Vouchers
from tallystick_demo.log_checks import ReportedState
from tallystick_demo.nodes import (
    nodes_stopped,
    raise_first_failure,
    running_cluster,
    timed,
    wait_for_agreement,
)
from tallystick_demo.participants import MONEY_EXPONENT, MONEY_SYMBOL
from tallystick_demo.request_plan import NANO_PER_USD
from tallystick_ledger.ids import NS_PER_S, AccountId

NODES: Final = 3


@dataclass(frozen=True, slots=True)
class Options(place.Options):
    """The options of the economy demo, including the day's length in `seconds`.

    `requests` is the maximum number of requests from each trace.
    """

    seconds: int


class Scenarios:
    def __init__(self) -> None:
        self.requests = HoldPayments()
        self.subsidies = Subsidies()
        self.metered = MeteredPayments()
        self.agents = Agents(metered=self.metered)
        self.vouchers = Vouchers()
        self.corrections = Corrections(requests=self.requests)
        self.netting = Netting()

    @property
    def all(self) -> Sequence[Scenario]:
        """All scenarios, in the order in which they are prepared and checked."""
        return tuple(vars(self).values())


@dataclass(frozen=True, slots=True)
class Outcome:
    """The raw results of a run, from which the report is computed.

    `closing` has the auditor's statements and postings, and `told` each node's reported state.
    """

    stage: ScenarioContext
    acts: Scenarios
    closing: ClosingStatements
    told: Sequence[ReportedState]
    wall_s: float


def run_economy(options: Options, screen: Screen) -> EconomyStatistics:
    """Runs the economy demo and returns its statistics and the results of its checks.

    Raises:
        ClusterError: The cluster could not be created, or failed during the run.
        TallystickError: The ledger rejected a request unexpectedly.
    """
    return compute_statistics(run_simulation(options, screen))


def run_simulation(options: Options, screen: Screen) -> Outcome:
    """Starts a cluster, simulates the day, reads the statements and stops the nodes."""
    arrivals = [each for trace in Trace for each in load_arrivals(trace, options.requests)]
    plan = make_plan(arrivals, load_weights(), seed=options.seed)
    books = Catalogs()
    print_intro(screen, plan, options.seconds)
    show_prices(screen, books)
    layout = create_cluster(options.directory, node_count=NODES, now_ns=time.time_ns())
    with nodes_stopped(layout, screen):
        return run_interruptible(_simulate(layout, plan, books, options, screen))


def compute_statistics(outcome: Outcome) -> EconomyStatistics:
    """Runs all checks on a finished run and computes its statistics."""
    stage, closing, acts = outcome.stage, outcome.closing, outcome.acts
    checks = [each for act in acts.all for each in act.checks(stage, closing)]
    priced = (*acts.requests.held.charged, *acts.metered.metered.charged)
    checks += check_prices(stage, priced)
    checks += check_books(stage, closing)
    checks.append(_check_nodes(outcome.told))
    charged = (*priced, *acts.vouchers.charged)
    told = {label: value for act in acts.all for label, value in act.told.items()}
    return EconomyStatistics(
        len(stage.plan.jobs),
        model_totals(charged),
        provider_totals(stage, closing),
        consumer_totals(stage, closing),
        [table for act in acts.all for table in act.report_tables(stage, closing)],
        told,
        checks,
        acts.requests.elapsed_s,
        outcome.wall_s,
    )


async def _simulate(
    layout: ClusterLayout, plan: Plan, books: Catalogs, options: Options, screen: Screen
) -> Outcome:
    started_s = time.monotonic()
    acts = Scenarios()
    async with running_cluster(layout, screen) as client:
        with timed(screen, "principals, keys, the unit and accounts registered"):
            cast = await register(client, plan, os.urandom)
        if options.keep:
            write_names(layout, cast)
        tariffs = RateCards(books, set_times(time.time_ns(), options.seconds))
        stage = ScenarioContext(
            client,
            plan,
            cast,
            books,
            tariffs,
            screen,
            options.in_flight,
            os.urandom,
            {cast.money_unit: MONEY_SYMBOL},
            dict(cast.accounts),
        )
        await _prepare(stage, acts)
        with timed(screen, f"the day: {len(plan.jobs):,} requests"):
            await _run_day(stage, acts)
        with timed(screen, "the evening: channels closed, corrections, netting"):
            for act in acts.all:
                await act.finish_day(stage)
        with timed(screen, "all nodes reached the same sequence number"):
            told = await wait_for_agreement(layout)
        with timed(screen, "the auditor has read every account's history"):
            from_ns = stage.day.begins_ns
            closing = await asyncio.to_thread(
                read_books, layout, cast, dict(stage.accounts), from_ns
            )
    return Outcome(stage, acts, closing, told, time.monotonic() - started_s)


async def _prepare(stage: ScenarioContext, acts: Scenarios) -> None:
    with timed(stage.screen, "rate cards published with at least a minute's notice"):
        await stage.tariffs.publish(stage.client, stage.cast)
    with timed(stage.screen, "deposits paid in, channels opened"):
        await deposit_funds(stage.client, stage.cast, deposits_nano(stage))
        for act in acts.all:
            await act.prepare(stage)
    left_s = (stage.day.begins_ns - time.time_ns()) // NS_PER_S
    stage.screen.line(f"the day starts in {left_s} s, after the rate cards' notice period")
    with timed(stage.screen, "the rate cards are in effect"):
        await wait_until(stage.day.begins_ns)


async def _run_day(stage: ScenarioContext, acts: Scenarios) -> None:
    with raise_first_failure():
        async with asyncio.TaskGroup() as group:
            for act in acts.all:
                group.create_task(act.day(stage))


def deposits_nano(stage: ScenarioContext) -> list[int]:
    """Returns each consumer's deposit: its maximum costs plus headroom for holds."""
    needs = [0] * len(stage.plan.consumers)
    room = 0
    for job in stage.plan.jobs:
        needs[job.consumer] += max_price_nano(stage.books, job.offer, job.usage)
        room = max(room, max_price_nano(stage.books, job.offer, job.worst_usage))
    room *= stage.in_flight
    # Channel deposits are separate from the funds for holds, so nothing is needed twice.
    return [-(-(need + room) // NANO_PER_USD) * NANO_PER_USD for need in needs]


def _check_nodes(told: Sequence[ReportedState]) -> Check:
    digests = {each.state_digest for each in told}
    first = told[0].state_digest.hex()[:16] if told else ""
    return check(
        "nodes",
        f"{len(told)} nodes have the same sequence number and state digest, {first}…",
        [] if len(digests) == 1 else [f"found {len(digests)} different digests"],
        count=len(told),
    )


def write_names(layout: ClusterLayout, cast: Participants) -> None:
    """Writes the participants' key files and an address book for use with the CLI."""
    parties = (*cast.providers.values(), *cast.consumers)
    signers = [cast.bank, cast.auditor, cast.registry]
    signers += [key for party in parties for key in (party.owner, *party.workers)]
    for signer in signers:
        key_file = KeyFile(signer.key, signer.principal, signer.name)
        write_key_file(layout.directory / KEYS_DIRECTORY / f"{signer.name}.key", key_file)
    book = AddressBook(layout.directory / FILE_NAME)
    book.units[MONEY_SYMBOL] = UnitEntry(cast.money_unit, MONEY_EXPONENT)
    book.principals[cast.bank.name] = cast.bank.principal
    for party in parties:
        book.principals[party.name] = party.owner.principal
        book.accounts[party.name] = AccountEntry(party.money, MONEY_SYMBOL)
    book.save()


def check_books(stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
    """Checks the statements, the balances, leftover holds and each unit's total."""
    names = closing.names
    yield check(
        "statements",
        f"{len(closing.statements):,} statements: opening + {closing.movements:,} movements = "
        "closing, in each breakdown",
        (names[key] for key, each in closing.statements.items() if not each.adds_up),
        count=closing.movements,
    )
    yield check(
        "balances",
        f"the ledger balances of all {len(names):,} accounts match their statements",
        [
            *(names[each] for each in closing.differing),
            *(
                [f"the ledger has {closing.account_count} accounts"]
                if closing.account_count != len(names)
                else []
            ),
        ],
        count=len(names),
    )
    pending = [
        names[key]
        for key, each in closing.statements.items()
        if each.closing.debits_pending or each.closing.credits_pending
    ]
    yield check("holds_over", "no funds remain on hold", pending)
    yield from _check_units(stage, closing)


def _check_units(stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
    by_unit: dict[bytes, dict[AccountId, int]] = defaultdict(dict)
    for account, each in closing.statements.items():
        by_unit[each.unit][account] = each.closing.balance
    for unit, symbol in stage.units.items():
        balances = by_unit.get(unit, {})
        issuance = balances.get(AccountId(unit), 0)
        held = sum(balances.values()) - issuance
        issued = _total_issued(closing.postings.get(AccountId(unit), ()))
        problems = []
        if held + issuance or held != issued:
            problems.append(f"accounts hold {held:,}, but {issued:,} was issued")
        yield check(
            f"sum_{symbol}",
            f"{symbol}: {len(balances):,} accounts sum to zero; the balances of {held:,} equal "
            "the amount issued",
            problems,
            count=len(balances),
        )


def _total_issued(postings: tuple[Posting, ...]) -> int:
    return sum(-posting.posted_change for posting in postings)
