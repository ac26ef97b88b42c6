"""End-of-run checks that compare the nodes' logs with the receipts and the input request trace.

Each check is a pure function of the replays (`log_replay.py`), the client's receipts
(`request_settlement.py`), the plan and a fresh copy of the trace. A check with no data to compare
fails.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from tallystick import Receipt
from tallystick_demo.check_results import Check, check
from tallystick_demo.data import Usage
from tallystick_demo.log_replay import NodeReplay
from tallystick_demo.participants import Party, Population
from tallystick_demo.request_plan import NANO_PER_USD, Plan
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.state_rows import AccountRow


@dataclass(frozen=True, slots=True)
class ReportedState:
    """The sequence number and state digest that a running node reported."""

    raft_id: int
    next_sequence: int
    state_digest: bytes


@dataclass(frozen=True, slots=True)
class Evidence:
    """The data that the end-of-run checks compare.

    Attributes:
        nodes: The replay of each node's data directory.
        acknowledged: Receipts, by the SHA-256 hash of the envelope.
        settled: Numbers of the requests whose capture was acknowledged.
        told: The last state that each node reported.
        balances: The final accounts, from a linearizable read by the client.
        usage: The trace, reloaded from its file.
        plan: The planned requests and prices.
        population: The participants and their accounts.
        genesis: The ledger's genesis.
        receipt: A signed receipt for the last payment to a provider, or None if unavailable.
    """

    nodes: Sequence[NodeReplay]
    acknowledged: Mapping[bytes, Receipt]
    settled: AbstractSet[int]
    told: Sequence[ReportedState]
    balances: Mapping[AccountId, AccountRow]
    usage: Sequence[Usage]
    plan: Plan
    population: Population
    genesis: Genesis
    receipt: SignedReceipt | None


def run_checks(evidence: Evidence) -> list[Check]:
    checks: tuple[Callable[[Evidence], Check], ...] = (
        exactly_once,
        same_log,
        same_state,
        debits_equal_credits,
        tokens_as_in_the_trace,
        money_as_priced,
        balances_as_paid,
        receipt_by_itself,
    )
    return [check(evidence) for check in checks]


def exactly_once(evidence: Evidence) -> Check:
    """Checks that every node executed each acknowledged envelope exactly once.

    The sequence number and results must also match the receipt.
    """
    problems = []
    for node in evidence.nodes:
        missing = repeated = different = 0
        for digest, receipt in evidence.acknowledged.items():
            found = node.executed.get(digest, [])
            missing += not found
            repeated += len(found) > 1
            different += len(found) == 1 and (found[0].first_sequence, found[0].results) != (
                receipt.sequence,
                receipt.result_bytes,
            )
        for count, what in (
            (missing, "missing"),
            (repeated, "executed more than once"),
            (different, "with a sequence number or results that differ from the receipt"),
        ):
            if count:
                problems.append(f"node {node.raft_id}: {count:,} {what}")
    count = len(evidence.acknowledged)
    return check(
        "exactly_once",
        f"{count:,} acknowledged envelopes: on disk on all {len(evidence.nodes)} nodes, executed "
        "exactly once, matching their receipts",
        problems if count else ["nothing was acknowledged"],
    )


def same_log(evidence: Evidence) -> Check:
    """Checks that all nodes have identical log entries and Merkle roots."""
    first = evidence.nodes[0]
    problems = [
        f"node {node.raft_id} differs from node {first.raft_id}"
        for node in evidence.nodes[1:]
        if (node.entries, node.tree_size, node.tree_root)
        != (first.entries, first.tree_size, first.tree_root)
    ]
    if not any(first.entries):
        problems.append("the log is empty")
    return check(
        "same_log",
        f"{len(evidence.nodes)} identical logs of {len(first.entries):,} entries; tree root "
        f"{first.tree_root.hex()[:16]}… over {first.tree_size:,} envelopes",
        problems,
    )


def same_state(evidence: Evidence) -> Check:
    """Checks that the state digests from log replay, from the running nodes and from snapshots all
    match.
    """
    first = evidence.nodes[0]
    problems = [
        f"the replay of node {node.raft_id} differs from that of node {first.raft_id}"
        for node in evidence.nodes[1:]
        if node.state_digest != first.state_digest
    ]
    replays = {node.raft_id: node for node in evidence.nodes}
    problems += [
        f"node {told.raft_id} reported a state digest that differs from the replay of its log"
        for told in evidence.told
        if replays[told.raft_id].digest_at.get(told.next_sequence) != told.state_digest
    ]
    if {told.raft_id for told in evidence.told} != replays.keys():
        problems.append("not every node reported its digest")
    problems += [
        f"node {node.raft_id}'s snapshot at entry {index:,} differs from the replay of its log"
        for node in evidence.nodes
        for index, saved, replayed in node.checkpoints
        if saved != replayed
    ]
    return check(
        "same_state",
        f"identical state digests {first.state_digest.hex()[:16]}…: replayed from each disk, "
        "reported by the nodes, and stored in snapshots",
        problems,
    )


def debits_equal_credits(evidence: Evidence) -> Check:
    """Checks that debits equal credits in each unit and that no holds remain open.

    Also checks that no amounts are pending and that all invariants hold.
    """
    population = evidence.population
    problems = []
    for node in evidence.nodes:
        problems += [f"node {node.raft_id}: {each}" for each in node.violations]
        if node.open_holds:
            problems.append(f"node {node.raft_id}: {node.open_holds:,} holds are open")
        for unit in (population.money_unit, population.token_unit):
            rows = [row for row in node.accounts.values() if row.unit == unit]
            debits = sum(row.debits_posted for row in rows)
            if not debits or debits != sum(row.credits_posted for row in rows):
                problems.append(f"node {node.raft_id}: debits and credits differ")
            if any(row.debits_pending or row.credits_pending for row in rows):
                problems.append(f"node {node.raft_id}: some accounts have pending amounts")
    money, tokens = (
        _turnover(evidence.nodes[0], unit)
        for unit in (population.money_unit, population.token_unit)
    )
    return check(
        "debits_equal_credits",
        f"debits equal credits: {usd(money)} USD, {tokens:,} tokens, deposits included; no hold "
        "is open",
        problems,
    )


def tokens_as_in_the_trace(evidence: Evidence) -> Check:
    """Checks that each settled request was charged the token count given in the input trace."""
    expected = {usage.number: usage.tokens for usage in _settled_usage(evidence)}
    problems = _compare_captures(evidence, expected, lambda party: party.tokens)
    total = sum(expected.values())
    return check(
        "tokens_as_in_the_trace",
        f"{total:,} tokens captured for {len(expected):,} requests: matches the trace per request "
        "and in total",
        problems,
    )


def money_as_priced(evidence: Evidence) -> Check:
    """Checks that the money captured for each settled request matches its price."""
    plan = evidence.plan
    expected = {
        usage.number: plan.offers[plan.jobs[usage.number - 1].provider].charge_nano(
            usage.context_tokens, usage.generated_tokens
        )
        for usage in _settled_usage(evidence)
    }
    problems = _compare_captures(evidence, expected, lambda party: party.money)
    return check(
        "money_as_priced",
        f"{usd(sum(expected.values()))} USD captured: matches the trace at the providers' prices, "
        "to the nano-USD",
        problems,
    )


def balances_as_paid(evidence: Evidence) -> Check:
    """Checks that each consumer's balance equals its deposit minus its spending."""
    plan, population = evidence.plan, evidence.population
    spent_nano: dict[int, int] = defaultdict(int)
    spent_tokens: dict[int, int] = defaultdict(int)
    for usage in _settled_usage(evidence):
        job = plan.jobs[usage.number - 1]
        spent_nano[job.consumer] += plan.cost_nano(job)
        spent_tokens[job.consumer] += usage.tokens
    expected = {}
    for position, (consumer, party) in enumerate(
        zip(plan.consumers, population.consumers, strict=True)
    ):
        expected[party.money] = consumer.deposit_nano - spent_nano[position]
        expected[party.tokens] = consumer.deposit_tokens - spent_tokens[position]
    problems = []
    sources = [(f"node {node.raft_id}", node.accounts) for node in evidence.nodes]
    for where, accounts in (*sources, ("the client's read", dict(evidence.balances))):
        wrong = [
            account
            for account, available in expected.items()
            if account not in accounts or accounts[account].available != available
        ]
        if wrong:
            problems.append(f"{where}: {len(wrong):,} accounts differ")
        if any(available < 0 for available in expected.values()):
            problems.append(f"{where}: a consumer spent more than it had")
    return check(
        "balances_as_paid",
        f"{len(expected):,} consumer accounts equal deposit minus payments, and none is negative",
        problems,
    )


def receipt_by_itself(evidence: Evidence) -> Check:
    """Checks that a signed receipt can be verified offline, using only the genesis."""
    receipt = evidence.receipt
    if receipt is None:
        return check(
            "receipt_by_itself", "a signed receipt for a capture", ["no node returned a receipt"]
        )
    problems = []
    size = count = 0
    try:
        endorsement = receipt.verify(evidence.genesis)
        size, count = endorsement.checkpoint.size, len(endorsement.cosigners)
        endorsement.require()
    except ProofError as error:
        problems.append(str(error))
    return check(
        "receipt_by_itself",
        f"record {receipt.sequence:,} verified offline from its receipt: {count} nodes signed the "
        f"log of {size:,} envelopes",
        problems,
    )


def _settled_usage(evidence: Evidence) -> list[Usage]:
    return [usage for usage in evidence.usage if usage.number in evidence.settled]


def _compare_captures(
    evidence: Evidence, expected: Mapping[int, int], account_of: Callable[[Party], AccountId]
) -> list[str]:
    """Compares each node's captures with `expected` and returns the mismatches."""
    plan, population = evidence.plan, evidence.population
    payees = {account_of(party): party for party in population.providers}
    problems = [] if expected else ["no request was settled"]
    for node in evidence.nodes:
        captured: dict[int, int] = {}
        strangers = 0
        for hold, reserve in node.reserved.items():
            if reserve.payee_account not in payees or hold not in node.captured:
                continue
            number = reserve.reference
            job = plan.jobs[number - 1]
            parties = population.consumers[job.consumer], population.providers[job.provider]
            accounts = account_of(parties[0]), account_of(parties[1])
            strangers += accounts != (reserve.payer_account, reserve.payee_account)
            strangers += number in captured
            captured[number] = node.captured[hold]
        if captured != expected or strangers:
            wrong = sum(captured.get(each) != amount for each, amount in expected.items())
            more = len(captured.keys() - expected.keys())
            problems.append(
                f"node {node.raft_id}: {wrong:,} captures have the wrong amount, {more:,} are "
                f"unexpected, {strangers:,} are duplicates or use the wrong accounts"
            )
        received = sum(
            node.accounts[account].credits_posted for account in payees if account in node.accounts
        )
        if received != sum(expected.values()):
            problems.append(
                f"node {node.raft_id}: the providers' balances do not add up to the expected total"
            )
    return problems


def _turnover(node: NodeReplay, unit: UnitId) -> int:
    return sum(row.debits_posted for row in node.accounts.values() if row.unit == unit)


def usd(nano: int) -> str:
    """Formats nano-USD as USD with nine decimal places."""
    sign = "-" if nano < 0 else ""
    whole, rest = divmod(abs(nano), NANO_PER_USD)
    return f"{sign}{whole:,}.{rest:09d}"
