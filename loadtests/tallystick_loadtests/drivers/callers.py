"""A load driver that makes concurrent transfer calls through the SDK.

The measurement includes all client work: building the record, hashing, signing, batching, the
network and waking the caller.
"""

import asyncio
import random
import time
from dataclasses import dataclass, field

from tallystick import AsyncClient, Signer, SigningKey, TallystickError
from tallystick.errors import Refused
from tallystick_cluster.funded_principals import Party
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer


@dataclass(slots=True)
class CallerDriver:
    """Runs `callers` tasks that share one SDK client and each await one transfer.

    `party` owns all accounts used. For `outcome`, see `Driver`.
    """

    target: TargetCluster
    party: Party
    callers: int
    generator: random.Random
    outcome: Outcome = field(default_factory=Outcome)

    async def run(self, pacer: Pacer) -> None:
        target, party = self.target, self.party
        signer = Signer(SigningKey(party.seed), party.principal)
        async with AsyncClient(
            target.endpoints, target.genesis, tls=target.ca_pem, signer=signer
        ) as client:
            await client.status()  # connects
            pacer.start()
            await asyncio.gather(*(self._run_caller(client, pacer) for _ in range(self.callers)))
            self.outcome.elapsed_s = pacer.elapsed_s

    async def _run_caller(self, client: AsyncClient, pacer: Pacer) -> None:
        outcome, generator = self.outcome, self.generator
        accounts = self.party.account_ids
        while (turn := await pacer.next()) is not None:
            debit, credit = generator.sample(accounts, 2)
            try:
                receipt = await client.payments.transfer(
                    debit, credit, 1 + int(generator.random() * 999)
                )
            except Refused:
                outcome.refused_envelopes += 1
            except TallystickError:
                outcome.refused_envelopes += 1
                outcome.interruptions += 1
            else:
                outcome.ok_records += 1
                outcome.envelopes += 1
                outcome.ids.append(receipt.envelope_id)
                outcome.latencies_ms.append((time.perf_counter() - turn[1]) * 1000)
