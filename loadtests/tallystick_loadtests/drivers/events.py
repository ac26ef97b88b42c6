"""A load driver that is a provider's billing worker: it charges usage events in batches.

Before the timed run, it compares the client's CPU time for `meter_many` and for keyed
`transfer_many`, with new rows and with repeats.
"""

import random
import statistics
import time
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from tallystick import AsyncClient, BatchResult, UsageEvent
from tallystick_cluster.funded_principals import Party
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.errors import InvalidRunError, WrongMoneyError
from tallystick_loadtests.profiles import BATCH_EVENTS
from tallystick_loadtests.rate_card_setup import INPUT_PRICE, MODEL
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer

_ROUNDS: Final = 5
_MAX_QUANTITY: Final = 3_600
_EVENTS_PER_JOB: Final = 10


@dataclass
class EventsDriver:
    """Makes one call at a time. The provider owns all accounts, and is paid into the first."""

    target: TargetCluster
    provider: Party
    generator: random.Random
    on_connected: Callable[[], None]
    outcome: Outcome = field(default_factory=Outcome)

    def __post_init__(self) -> None:
        self._revenue, *self._customers = self.provider.account_ids

    async def run(self, pacer: Pacer) -> None:
        """Charges batches until the pacer stops.

        Raises:
            WrongMoneyError: The provider's balance has not grown by the cost of the events.
        """
        target, outcome, cost = self.target, self.outcome, 0
        async with AsyncClient(
            target.endpoints, target.genesis, tls=target.ca_pem, signer=self.provider.signer
        ) as client:
            outcome.rows_per_cpu_s = await self._compare(client)
            before = await client.accounts.balance(self._revenue)
            self.on_connected()
            pacer.start()
            while await pacer.next() is not None:
                quantities = self._quantities()
                events, started_s = self._events(quantities), time.perf_counter()
                result = await client.payments.meter_many(events, self._revenue)
                outcome.latencies_ms.append((time.perf_counter() - started_s) * 1000)
                paid = [x for x, row in zip(quantities, result.rows, strict=True) if not row.error]
                cost += sum(paid) * INPUT_PRICE
                outcome.ok_records += len(paid)
                outcome.refused_records += len(events) - len(paid)
                outcome.ids += [receipt.envelope_id for receipt in result]
            outcome.elapsed_s, outcome.envelopes = pacer.elapsed_s, len(outcome.ids)
            earned = await client.accounts.balance(self._revenue) - before
        if earned != cost:
            raise WrongMoneyError(f"the events cost {cost}, but {earned} was paid")

    def _quantities(self) -> list[int]:
        return self.generator.choices(range(1, _MAX_QUANTITY), k=BATCH_EVENTS)

    def _events(self, quantities: list[int]) -> list[UsageEvent]:
        batch, now_ns = uuid.uuid4(), time.time_ns()
        accounts = self.generator.choices(self._customers, k=len(quantities))
        return [
            UsageEvent(
                f"{batch}-{row}",
                account,
                MODEL,
                {"input": quantity},
                now_ns,
                tag=f"{batch}-job-{row // _EVENTS_PER_JOB}",
            )
            for row, (account, quantity) in enumerate(zip(accounts, quantities, strict=True))
        ]

    async def _compare(self, client: AsyncClient) -> dict[str, int]:
        """Returns the median rows per CPU second of each method, for new rows and for repeats."""
        rates = defaultdict[str, list[float]](list)
        for _ in range(_ROUNDS):
            amounts = self._quantities()
            events = self._events(amounts)
            calls = {
                "meter_many": partial(client.payments.meter_many, events, self._revenue),
                "transfer_many": partial(
                    client.payments.transfer_many,
                    [event.account for event in events],
                    [self._revenue] * len(events),
                    amounts,
                    idempotency_keys=[event.key for event in events],
                ),
            }
            for name, call in calls.items():
                rates[name].append(await _rows_per_cpu_s(call, is_repeat=False))
                rates[f"{name}_repeats"].append(await _rows_per_cpu_s(call, is_repeat=True))
        return {name: round(statistics.median(each)) for name, each in rates.items()}


async def _rows_per_cpu_s(call: Callable[[], Awaitable[BatchResult]], *, is_repeat: bool) -> float:
    """Times a call, and the check of each row's outcome."""
    started_s = time.process_time()
    rows = (await call()).rows
    if any(row.error or row.replayed != is_repeat for row in rows):
        raise InvalidRunError("invalid run: a row of the comparison was not paid exactly once")
    return len(rows) / (time.process_time() - started_s)
