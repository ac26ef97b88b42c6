"""Assigns each traced request a time, consumer, model and payment method.

The plan is a pure function of the arrivals, the weights and a seed. Each trace covers about an hour
and is stretched over the whole day, which preserves its arrival pattern. Requests are distributed
among consumers as unevenly as among the measured clients. The largest consumer is a gateway, the
next ones are companies, and the many small ones are one-person companies.

| consumer | model | payment method |
|---|---|---|
| the three largest | the Mooncake trace's model | vouchers on a channel |
| company agents and the gateway | the metered model | one METER record after the request |
| all | all other models | holds |
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from tallystick.prices import Meter, Usage
from tallystick_cluster.errors import DemoError
from tallystick_demo.data import ClientWeight
from tallystick_demo.data.request_traces import Arrival, Trace
from tallystick_demo.economy.model_prices import OFFERS, Offer
from tallystick_ledger.records import PrincipalType

DAY_MS: Final = 86_400_000
# Consumers get their roles in descending order of weight.
COMPANIES: Final = 9
AGENTS: Final = 3
FREQUENT_SIGNERS: Final = 3
METERED_MODEL: Final = "gpt-5-mini"
# Providers truncate responses at this length. The longest in the traces has 2,000 tokens.
MAX_OUTPUT_TOKENS: Final = 2_048


class Role(Enum):
    """The type of a consumer: gateway, company or one-person company."""

    GATEWAY = "gateway"
    COMPANY = "company"
    SOLO = "solo"

    @property
    def spend_keys(self) -> int:
        return AGENTS if self is Role.COMPANY else 1

    @property
    def principal_type(self) -> PrincipalType:
        is_person = self is Role.SOLO
        return PrincipalType.INDIVIDUAL if is_person else PrincipalType.ORGANISATION


class PaymentMethod(Enum):
    """The payment method of a job."""

    HOLD = "hold"
    CHANNEL = "channel"
    METER = "meter"


@dataclass(frozen=True, slots=True)
class Consumer:
    """A consumer's name, such as `gateway`, `company-1` or `solo-7`, and its role."""

    name: str
    role: Role


@dataclass(frozen=True, slots=True)
class Job:
    """One request of the demo's simulated day, with its consumer, model and payment method.

    `number` counts from 1 and is also the reference of the job's hold. `day_ms` is the simulated
    time of day, and `consumer` an index into the plan's consumers.
    """

    number: int
    arrival: Arrival
    day_ms: int
    consumer: int
    offer: Offer
    way: PaymentMethod

    @property
    def usage(self) -> Usage:
        arrival = self.arrival
        return Usage(
            {
                Meter.INPUT: arrival.input_tokens,
                Meter.CACHE_READ: arrival.cached_tokens,
                Meter.OUTPUT: arrival.output_tokens,
            }
        )

    @property
    def worst_usage(self) -> Usage:
        """The most expensive possible usage: no cache hits and the maximum output."""
        length = self.arrival.input_tokens + self.arrival.cached_tokens
        return Usage({Meter.INPUT: length, Meter.OUTPUT: MAX_OUTPUT_TOKENS})


@dataclass(frozen=True, slots=True)
class Plan:
    """The jobs and consumers of the simulated day.

    Jobs are in chronological order, and consumers in descending order of weight.
    """

    jobs: tuple[Job, ...]
    consumers: tuple[Consumer, ...]

    def paid_by(self, way: PaymentMethod) -> list[Job]:
        return [job for job in self.jobs if job.way is way]


def make_plan(arrivals: Sequence[Arrival], weights: Sequence[ClientWeight], *, seed: int) -> Plan:
    """Spreads the requests over one day and randomly assigns consumers and models.

    `arrivals` holds both traces, each in arrival order. `weights` has one per consumer, largest
    first. The same arguments always produce the same plan.

    Raises:
        DemoError: A request exceeds `MAX_OUTPUT_TOKENS`, or a trace has no requests.
    """
    draw = random.Random(seed)  # noqa: S311 - decides who asks whom; nothing secret
    drafts: list[tuple[int, Arrival, int, Offer]] = []
    for trace in Trace:
        of_trace = [each for each in arrivals if each.trace is trace]
        if not of_trace:
            raise DemoError(f"no requests found in {trace.value}")
        offers = [offer for offer in OFFERS if offer.trace is trace]
        shares = [offer.share for offer in offers]
        who = draw.choices(
            range(len(weights)), [each.requests for each in weights], k=len(of_trace)
        )
        what = draw.choices(offers, shares, k=len(of_trace))
        span_ms = of_trace[-1].at_ms + 1
        for arrival, consumer, offer in zip(of_trace, who, what, strict=True):
            if arrival.output_tokens > MAX_OUTPUT_TOKENS:
                raise DemoError(
                    f"request {arrival.number} of {trace.value} exceeds the output token limit"
                )
            drafts.append((arrival.at_ms * DAY_MS // span_ms, arrival, consumer, offer))
    drafts.sort(key=lambda each: each[0])
    jobs = tuple(
        Job(number, arrival, day_ms, consumer, offer, _payment_method(offer, consumer))
        for number, (day_ms, arrival, consumer, offer) in enumerate(drafts, start=1)
    )
    return Plan(jobs, tuple(_consumer(place) for place in range(len(weights))))


def _payment_method(offer: Offer, consumer: int) -> PaymentMethod:
    if offer.trace is Trace.MOONCAKE and consumer < FREQUENT_SIGNERS:
        return PaymentMethod.CHANNEL
    if offer.model == METERED_MODEL and consumer <= COMPANIES:
        return PaymentMethod.METER
    return PaymentMethod.HOLD


def _consumer(place: int) -> Consumer:
    if place == 0:
        return Consumer("gateway", Role.GATEWAY)
    if place <= COMPANIES:
        return Consumer(f"company-{place}", Role.COMPANY)
    return Consumer(f"solo-{place - COMPANIES}", Role.SOLO)
