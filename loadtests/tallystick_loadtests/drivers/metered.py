"""A load driver that is one provider's program: it serves metered calls through the public SDK.

A call is written as in docs/guides/sdk.md. It looks up the rate card, places a hold with the
consumer's key or mandate, and reports a request of the public trace, which the hold then captures.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick import AsyncClient, Genesis, Hold, MandateId, Meter, TallystickError, Usage
from tallystick_cluster.funded_principals import Population
from tallystick_demo.data import TRACE_ROWS, load_usage
from tallystick_ledger.ids import NO_ID, NS_PER_S
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.errors import WrongMoneyError
from tallystick_loadtests.rate_card_setup import INPUT_PRICE, MODEL, OUTPUT_PRICE
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer

# More than any request of the trace costs.
HOLD_AMOUNT: Final = 1_000_000
# A served call is paid after an outage of the ledger that is shorter than this.
OUTAGE_S: Final = 300.0
_PAUSE_AFTER_REFUSAL_S: Final = 0.05


@dataclass
class MeteredDriver:
    """Runs `callers` tasks that share one SDK client. `outcome` counts a call as one record.

    Attributes:
        population: The consumers, and as the last party the provider with its rate card.
        mandates: Each consumer's mandate, if the provider signs the holds.
        earned: The cost of all calls that were served, computed without the SDK.
    """

    target: TargetCluster
    population: Population
    callers: int
    batch_captures: bool = True
    mandates: Sequence[MandateId] = ()
    batch_holds: bool = False
    outcome: Outcome = field(default_factory=Outcome)
    earned: int = 0

    def __post_init__(self) -> None:
        """Prepares the keys and the requests, so that this work is not measured."""
        *consumers, provider = self.population.parties
        self._provider, self._revenue = provider.signer, provider.account_ids[0]
        self._consumers = [(each.signer, each.account_ids[0]) for each in consumers]
        self._requests = [each for each in load_usage(TRACE_ROWS) if each.tokens]

    async def run(self, pacer: Pacer) -> None:
        """Serves calls until the pacer stops.

        Raises:
            WrongMoneyError: The provider's balance has not grown by the cost of the served calls.
        """
        target = self.target
        async with AsyncClient(
            target.endpoints,
            target.genesis,
            tls=target.ca_pem,
            signer=self._provider,
            valid_for_s=min(OUTAGE_S, Genesis.decode(target.genesis).max_lifetime_ns / NS_PER_S),
            batch_captures=self.batch_captures,
            batch_holds=self.batch_holds,
        ) as client:
            before = await client.accounts.balance(self._revenue)
            pacer.start()
            await asyncio.gather(*(self._run_caller(client, pacer) for _ in range(self.callers)))
            self.outcome.elapsed_s = pacer.elapsed_s
            paid = await client.accounts.balance(self._revenue, deadline_s=OUTAGE_S) - before
        self.outcome.ids = [*dict.fromkeys(self.outcome.ids)]
        self.outcome.envelopes = len(self.outcome.ids)
        if paid != self.earned:
            raise WrongMoneyError(f"the served calls cost {self.earned}, but {paid} was paid")

    async def _run_caller(self, client: AsyncClient, pacer: Pacer) -> None:
        outcome = self.outcome
        while (turn := await pacer.next()) is not None:
            number, since_s = turn
            try:
                hold = await self._serve(client, number)
            except TallystickError:
                outcome.refused_envelopes += 1
                await asyncio.sleep(_PAUSE_AFTER_REFUSAL_S)
                continue
            outcome.ok_records += 1
            outcome.ids += [x.envelope_id for x in (hold.receipt, hold.capture_receipt) if x]
            outcome.latencies_ms.append((time.perf_counter() - since_s) * 1000)

    async def _serve(self, client: AsyncClient, number: int) -> Hold:
        consumer = number % len(self._consumers)
        signer, account = self._consumers[consumer]
        request = self._requests[number % len(self._requests)]
        card = await client.cards.current(self._provider, MODEL)
        async with client.holds.reserve(
            account,
            self._revenue,
            HOLD_AMOUNT,
            terms=card.terms(MODEL),
            expires_in_s=2 * OUTAGE_S,
            mandate=self.mandates[consumer] if self.mandates else MandateId(NO_ID),
            signer=self._provider if self.mandates else signer,
            payee=self._provider,
        ) as hold:
            prompt, output = request.context_tokens, request.generated_tokens
            self.earned += prompt * INPUT_PRICE + output * OUTPUT_PRICE
            await hold.observe_usage(Usage({Meter.INPUT: prompt, Meter.OUTPUT: output}))
        return hold
