"""Assigns each traced request a consumer and a provider, and sizes the deposits.

The plan is a pure function of the usage, weights, offers and a seed. Prices are whole nano-USD per
token (1 nano-USD per token is 0.001 USD per million), so charges need no rounding.

A request's size is unknown in advance, so it reserves money and tokens for the worst case, a full
context window and the longest response, and then captures what it used. Every sixth consumer gets
half the money it needs, so its later requests are rejected.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_cluster.errors import DemoError
from tallystick_demo.data import ClientWeight, Usage

NANO_PER_USD: Final = 1_000_000_000
CENT_NANO: Final = NANO_PER_USD // 100
# Limits of the fictional models. The trace's maxima are 14,050 and 1,000 tokens.
CONTEXT_LIMIT_TOKENS: Final = 16_384
OUTPUT_LIMIT_TOKENS: Final = 1_024
WORST_CASE_TOKENS: Final = CONTEXT_LIMIT_TOKENS + OUTPUT_LIMIT_TOKENS
# Every sixth consumer by weight is underfunded, starting with the fourth largest so that most
# requests are still paid.
SHORT_EVERY: Final = 6
SHORT_FIRST: Final = 3


@dataclass(frozen=True, slots=True)
class Offer:
    """A provider's per-token prices in nano-USD and its relative share of requests."""

    provider: str
    input_nano: int
    output_nano: int
    share: int

    def charge_nano(self, context_tokens: int, generated_tokens: int) -> int:
        return self.input_nano * context_tokens + self.output_nano * generated_tokens

    @property
    def worst_case_nano(self) -> int:
        """The price of the largest allowed request, in nano-USD."""
        return self.charge_nano(CONTEXT_LIMIT_TOKENS, OUTPUT_LIMIT_TOKENS)


OFFERS: Final = (
    Offer("aster", 150, 600, share=4),
    Offer("briar", 400, 1_600, share=3),
    Offer("cedar", 1_250, 5_000, share=2),
    Offer("dahlia", 3_000, 15_000, share=1),
)


@dataclass(frozen=True, slots=True)
class Job:
    """One request, with the indexes of its consumer and provider in the plan."""

    usage: Usage
    consumer: int
    provider: int


@dataclass(frozen=True, slots=True)
class Consumer:
    """A consumer and its initial deposits of money and tokens.

    Attributes:
        name: Named after the ServeGen client whose weight it uses.
        deposit_nano: Initial money in nano-USD, at least one cent.
        deposit_tokens: Initial token allowance.
        is_short: Whether the deposit covers only half of the consumer's requests.
    """

    name: str
    deposit_nano: int
    deposit_tokens: int
    is_short: bool


@dataclass(frozen=True, slots=True)
class Plan:
    """The jobs, consumers and offers of one demo run.

    Jobs are in trace order, consumers are in descending order of weight, and there is one offer per
    provider.
    """

    jobs: tuple[Job, ...]
    consumers: tuple[Consumer, ...]
    offers: tuple[Offer, ...]

    def cost_nano(self, job: Job) -> int:
        offer = self.offers[job.provider]
        return offer.charge_nano(job.usage.context_tokens, job.usage.generated_tokens)

    def worst_case_nano(self, job: Job) -> int:
        """Returns the amount in nano-USD to reserve before a job's usage is known."""
        return self.offers[job.provider].worst_case_nano


def make_plan(
    usage: Sequence[Usage],
    weights: Sequence[ClientWeight],
    *,
    in_flight: int,
    seed: int,
    offers: tuple[Offer, ...] = OFFERS,
) -> Plan:
    """Randomly assigns requests to consumers and providers, and sizes the deposits.

    `weights` has one per consumer, largest first. At most `in_flight` requests have an open hold at
    once. The same arguments always produce the same plan.

    Raises:
        DemoError: A request exceeds the models' token limits, so no hold would cover it.
    """
    for each in usage:
        if (
            each.context_tokens > CONTEXT_LIMIT_TOKENS
            or each.generated_tokens > OUTPUT_LIMIT_TOKENS
        ):
            raise DemoError(f"request {each.number} of the trace exceeds the models' token limits")
    draw = random.Random(seed)  # noqa: S311 - decides who asks whom; nothing secret
    consumers = draw.choices(range(len(weights)), [each.requests for each in weights], k=len(usage))
    providers = draw.choices(range(len(offers)), [each.share for each in offers], k=len(usage))
    jobs = tuple(map(Job, usage, consumers, providers))
    return Plan(jobs, _compute_deposits(jobs, weights, offers, in_flight), offers)


def _compute_deposits(
    jobs: Sequence[Job], weights: Sequence[ClientWeight], offers: Sequence[Offer], in_flight: int
) -> tuple[Consumer, ...]:
    """Computes each consumer's deposits, deliberately underfunding every sixth consumer."""
    cost_nano = [0] * len(weights)
    tokens = [0] * len(weights)
    for job in jobs:
        usage = job.usage
        offer = offers[job.provider]
        cost_nano[job.consumer] += offer.charge_nano(usage.context_tokens, usage.generated_tokens)
        tokens[job.consumer] += usage.tokens
    room_nano = in_flight * max(offer.worst_case_nano for offer in offers)
    consumers = []
    for position, weight in enumerate(weights):
        is_short = position % SHORT_EVERY == SHORT_FIRST and cost_nano[position] > 0
        if is_short:
            deposit_nano = max(CENT_NANO, cost_nano[position] // 2 // CENT_NANO * CENT_NANO)
        else:
            deposit_nano = _round_up(cost_nano[position] + room_nano, NANO_PER_USD)
        consumers.append(
            Consumer(
                f"client-{weight.client}",
                deposit_nano,
                tokens[position] + in_flight * WORST_CASE_TOKENS,
                is_short,
            )
        )
    return tuple(consumers)


def _round_up(amount: int, step: int) -> int:
    return -(-amount // step) * step
