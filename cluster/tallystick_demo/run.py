"""Runs the failover demo from cluster startup to the final checks.

Steps: create the cluster → start three nodes → register the participants → settle, killing the
leader halfway → read balances and state digests → stop the nodes → replay each node's data
directory → run the checks. The nodes are always stopped, even after an error.
"""

import asyncio
import os
import time
from dataclasses import dataclass
from typing import Final

from tallystick import AsyncClient
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.profile import KEYS_DIRECTORY
from tallystick_cli.support.address_book import FILE_NAME, AccountEntry, AddressBook, UnitEntry
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_demo.data import load_usage, load_weights
from tallystick_demo.leader_outage import Outage, kill_and_restart, longest_gap_s
from tallystick_demo.log_checks import Evidence, ReportedState
from tallystick_demo.log_replay import replay_nodes
from tallystick_demo.nodes import (
    nodes_stopped,
    raise_first_failure,
    running_cluster,
    timed,
    wait_for_agreement,
)
from tallystick_demo.options import Options
from tallystick_demo.participants import (
    MONEY_EXPONENT,
    MONEY_SYMBOL,
    TOKEN_EXPONENT,
    TOKEN_SYMBOL,
    Population,
    populate,
)
from tallystick_demo.report import Reporter
from tallystick_demo.report_statistics import DemoStatistics, compute_statistics
from tallystick_demo.request_plan import Plan, make_plan
from tallystick_demo.request_settlement import Settlement, Settler
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import AccountId
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.state_rows import AccountRow

NODES: Final = 3
# The receipt needs all nodes' signatures, and one node has just restarted.
RECEIPT_DEADLINE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Observations:
    """The data collected while the nodes were running."""

    population: Population
    settlement: Settlement
    outage: Outage
    balances: dict[AccountId, AccountRow]
    told: list[ReportedState]
    receipt: SignedReceipt | None


def run_demo(options: Options, reporter: Reporter) -> DemoStatistics:
    """Runs the failover demo and returns its statistics and the results of its checks.

    Raises:
        ClusterError: The cluster could not be created, or failed during the run.
        TallystickError: The ledger rejected a request unexpectedly.
    """
    plan = make_plan(
        load_usage(options.requests),
        load_weights(),
        in_flight=options.in_flight,
        seed=options.seed,
    )
    _print_intro(plan, reporter)
    layout = create_cluster(options.directory, node_count=NODES, now_ns=time.time_ns())
    with nodes_stopped(layout, reporter):
        observed = run_interruptible(_observe(layout, plan, options, reporter))
    with timed(reporter, "each node's log read from disk and replayed from the genesis"):
        evidence = Evidence(
            nodes=replay_nodes(layout, {told.next_sequence for told in observed.told}),
            acknowledged=observed.settlement.acknowledged,
            settled=observed.settlement.settled,
            told=observed.told,
            balances=observed.balances,
            usage=load_usage(options.requests),
            plan=plan,
            population=observed.population,
            genesis=Genesis.decode(layout.genesis),
            receipt=observed.receipt,
        )
    silent_s = longest_gap_s(observed.settlement.acknowledged_at_s, observed.outage.killed_at_s)
    return compute_statistics(evidence, observed.settlement, observed.outage, silent_s)


async def _observe(
    layout: ClusterLayout, plan: Plan, options: Options, reporter: Reporter
) -> Observations:
    """Starts the nodes, settles the requests and reads the resulting state.

    Blocking calls run in threads that the event loop joins when it is interrupted, so no node can
    start after the nodes have been stopped.
    """
    async with running_cluster(layout, reporter) as client:
        with timed(reporter, "principals, keys, units and accounts registered, deposits paid"):
            population = await populate(client, plan, os.urandom)
        if options.keep:
            write_names(layout, population)
        settlement, outage = await _settle(client, layout, plan, population, options, reporter)
        with timed(reporter, "all nodes reached the same sequence number"):
            told = await wait_for_agreement(layout)
        parties = (*population.consumers, *population.providers)
        # Only an account's owner may read its balance, so each party reads its own.
        rows = await asyncio.gather(
            *(
                client.accounts.get_many([each.money, each.tokens], signer=each.owner)
                for each in parties
            )
        )
        receipt = await _last_receipt(client, population)
    balances = {row.account: row for two in rows for row in two if row is not None}
    return Observations(population, settlement, outage, balances, told, receipt)


async def _last_receipt(client: AsyncClient, population: Population) -> SignedReceipt | None:
    """Fetches a signed receipt for the first provider's latest record, if any."""
    provider = population.providers[0]
    page = await client.history.page(provider.money, page_size=1, signer=provider.owner)
    if not page.records:
        return None
    sequence = page.records[0].sequence
    return await client.proofs.receipt(
        provider.money, sequence, signer=provider.owner, deadline_s=RECEIPT_DEADLINE_S
    )


async def _settle(
    client: AsyncClient,
    layout: ClusterLayout,
    plan: Plan,
    population: Population,
    options: Options,
    reporter: Reporter,
) -> tuple[Settlement, Outage]:
    """Settles all requests, killing the leader when half of them are done."""
    half = asyncio.Event()
    with reporter.progress(len(plan.jobs)) as advance:

        def on_done(done: int) -> None:
            advance(done)
            if 2 * done >= len(plan.jobs):
                half.set()

        async def break_leader() -> Outage:
            await half.wait()
            return await kill_and_restart(layout, lambda text: reporter.line(f"  {text}"))

        settler = Settler(client, plan, population, on_done)
        with raise_first_failure():
            async with asyncio.TaskGroup() as group:
                breaking = group.create_task(break_leader())
                settling = group.create_task(settler.run(options.in_flight))
    return settling.result(), breaking.result()


def _print_intro(plan: Plan, reporter: Reporter) -> None:
    usage = [job.usage for job in plan.jobs]
    context = sum(each.context_tokens for each in usage)
    generated = sum(each.generated_tokens for each in usage)
    prices = ", ".join(
        f"{offer.provider} {offer.input_nano:,}/{offer.output_nano:,}" for offer in plan.offers
    )
    short = sum(consumer.is_short for consumer in plan.consumers)
    reporter.title("Tallystick demo: three nodes settle real usage and lose their leader")
    for line in (
        f"real     {len(usage):,} requests of a public trace (Azure LLM inference 2023):",
        f"         {context:,} tokens in, {generated:,} tokens out",
        f"         the skew between {len(plan.consumers)} consumers (measured clients, ServeGen)",
        f"made up  consumers and their money; {short} of them get half of what they need",
        "         request routing and timing: requests are sent as fast as they complete",
        "         providers and their prices in nano-USD per input/output token:",
        f"         {prices}",
        "",
    ):
        reporter.line(line)


def write_names(layout: ClusterLayout, population: Population) -> None:
    """Writes the participants' key files and an address book for use with the CLI."""
    for signer in population.signers:
        key_file = KeyFile(signer.key, signer.principal, signer.name)
        write_key_file(layout.directory / KEYS_DIRECTORY / f"{signer.name}.key", key_file)
    book = AddressBook(layout.directory / FILE_NAME)
    book.units[MONEY_SYMBOL] = UnitEntry(population.money_unit, MONEY_EXPONENT)
    book.units[TOKEN_SYMBOL] = UnitEntry(population.token_unit, TOKEN_EXPONENT)
    book.principals[population.issuer.name] = population.issuer.principal
    for party in (*population.consumers, *population.providers):
        book.principals[party.name] = party.owner.principal
        book.accounts[party.name] = AccountEntry(party.money, MONEY_SYMBOL)
        book.accounts[f"{party.name}-tokens"] = AccountEntry(party.tokens, TOKEN_SYMBOL)
    book.save()
