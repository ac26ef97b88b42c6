"""The statistics that the failover demo reports.

Money and token totals are balances from the replayed logs, never sums kept by the client.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from tallystick_cluster.latencies import quantiles
from tallystick_demo.check_results import Check
from tallystick_demo.leader_outage import Outage
from tallystick_demo.log_checks import Evidence, run_checks
from tallystick_demo.request_settlement import Settlement


@dataclass(frozen=True, slots=True)
class ProviderFigures:
    """The request, token and revenue totals of one provider.

    `requests` counts captured requests. `tokens` and `money_nano_usd` are closing balances.
    """

    name: str
    requests: int
    tokens: int
    money_nano_usd: int


@dataclass(frozen=True, slots=True)
class ConsumerFigures:
    """The request counts, deposit and remaining balance of one consumer.

    `settled` counts the requests that the consumer paid for, and `refused` those that it could not
    afford.
    """

    name: str
    settled: int
    refused: int
    deposit_nano_usd: int
    left_nano_usd: int


@dataclass(frozen=True, slots=True)
class OutageFigures:
    """Measurements of the failover after the leader was killed.

    Attributes:
        node: Raft id of the leader that was killed.
        successor: Raft id of the new leader.
        silent_s: The longest gap between acknowledgements after the kill.
        back_s: Time from the node's restart until it caught up.
        repeated_answers: Number of resent envelopes that returned their original result.
    """

    node: int
    successor: int
    silent_s: float
    back_s: float
    repeated_answers: int


@dataclass(frozen=True, slots=True)
class DemoStatistics:
    """The statistics of one run of the failover demo, and the results of its checks.

    Attributes:
        requests: Number of requests replayed from the trace.
        settled: Number of requests captured.
        envelopes: Number of envelopes acknowledged while settling.
        input_tokens: Input tokens of the settled requests.
        output_tokens: Output tokens of the settled requests.
        money_nano: Total captured, in nano-USD.
        seconds: Time from the first request to the last.
        latency_ms: Time from sending an envelope to its receipt: p50, p99 and max.
        refusals: Number of rejected RESERVE records, by result code.
        outage: Measurements of the failover.
        providers: Totals per provider, in the plan's order.
        consumers: Totals per consumer, in the plan's order.
        proofs: The check results.
    """

    requests: int
    settled: int
    envelopes: int
    input_tokens: int
    output_tokens: int
    money_nano: int
    seconds: float
    latency_ms: dict[str, float]
    refusals: dict[str, int]
    outage: OutageFigures
    providers: Sequence[ProviderFigures]
    consumers: Sequence[ConsumerFigures]
    proofs: Sequence[Check]

    @property
    def holds(self) -> bool:
        """Whether at least one check ran and all checks passed."""
        return bool(self.proofs) and all(proof.ok for proof in self.proofs)

    @property
    def requests_per_s(self) -> float:
        """The number of requests settled per second, including the outage."""
        return self.settled / self.seconds

    def as_json(self) -> dict[str, Any]:
        """Returns the object that `--json` prints, with amounts in minor units."""
        return {
            "ok": self.holds,
            "requests": self.requests,
            "settled": self.settled,
            "envelopes": self.envelopes,
            "tokens": {"input": self.input_tokens, "output": self.output_tokens},
            "money_nano_usd": self.money_nano,
            "seconds": round(self.seconds, 3),
            "requests_per_s": round(self.requests_per_s, 1),
            "latency_ms": self.latency_ms,
            "refusals": self.refusals,
            "outage": asdict(self.outage),
            "providers": [asdict(each) for each in self.providers],
            "consumers": [asdict(each) for each in self.consumers],
            "proofs": [asdict(each) for each in self.proofs],
        }


def compute_statistics(
    evidence: Evidence, settlement: Settlement, outage: Outage, silent_s: float
) -> DemoStatistics:
    """Computes a run's statistics and runs its checks.

    `silent_s` is the longest gap between acknowledgements after the leader was killed.
    """
    plan, population = evidence.plan, evidence.population
    accounts = evidence.nodes[0].accounts
    used = [usage for usage in evidence.usage if usage.number in evidence.settled]
    asked = Counter(job.consumer for job in plan.jobs)
    paid = Counter(plan.jobs[usage.number - 1].consumer for usage in used)
    sold = Counter(plan.jobs[usage.number - 1].provider for usage in used)
    providers = [
        ProviderFigures(
            party.name,
            sold[position],
            accounts[party.tokens].balance,
            accounts[party.money].balance,
        )
        for position, party in enumerate(population.providers)
    ]
    consumers = [
        ConsumerFigures(
            party.name,
            paid[position],
            asked[position] - paid[position],
            consumer.deposit_nano,
            accounts[party.money].balance,
        )
        for position, (party, consumer) in enumerate(
            zip(population.consumers, plan.consumers, strict=True)
        )
    ]
    latency_ms = quantiles([1000 * each for each in settlement.latencies_s])
    return DemoStatistics(
        requests=len(plan.jobs),
        settled=len(used),
        envelopes=len(evidence.acknowledged),
        input_tokens=sum(usage.context_tokens for usage in used),
        output_tokens=sum(usage.generated_tokens for usage in used),
        money_nano=sum(each.money_nano_usd for each in providers),
        seconds=settlement.elapsed_s,
        latency_ms={name: latency_ms[name] for name in ("p50", "p99", "max")},
        refusals={code.name: count for code, count in settlement.refusals.most_common()},
        outage=OutageFigures(
            outage.node,
            outage.successor,
            round(silent_s, 3),
            round(outage.back_at_s - outage.started_at_s, 3),
            settlement.repeated_answers,
        ),
        providers=providers,
        consumers=consumers,
        proofs=run_checks(evidence),
    )
