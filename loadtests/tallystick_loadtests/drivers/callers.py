"""A load driver that makes concurrent transfer calls through the SDK.

The measurement includes all client work: building the record, hashing, signing, batching, the
network and waking the caller.
"""

import asyncio
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick import AccountId, AsyncClient, Genesis, Signer, TallystickError
from tallystick.errors import Refused
from tallystick_cluster.funded_principals import Party
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer


@dataclass(slots=True)
class CallerDriver:
    """Runs `callers` tasks that share one SDK client and each await one transfer.

    One party at a time pays among its own accounts. The next takes over before that party reaches
    its quota of recent envelopes, counting the `earlier_count` transfers of earlier measurements.
    For `outcome`, see `Driver`.
    """

    target: TargetCluster
    parties: Sequence[Party]
    callers: int
    generator: random.Random
    earlier_count: int = 0
    outcome: Outcome = field(default_factory=Outcome)

    async def run(self, pacer: Pacer) -> None:
        target = self.target
        signer, *others = (each.signer for each in self.parties)
        accounts = [each.account_ids for each in self.parties]
        payers = [*zip((None, *others), accounts, strict=True)]
        async with AsyncClient(
            target.endpoints, target.genesis, tls=target.ca_pem, signer=signer
        ) as client:
            await client.status()  # connects
            pacer.start()
            await asyncio.gather(
                *(self._run_caller(client, pacer, payers) for _ in range(self.callers))
            )
            self.outcome.elapsed_s = pacer.elapsed_s

    async def _run_caller(
        self, client: AsyncClient, pacer: Pacer, payers: list[tuple[Signer | None, list[AccountId]]]
    ) -> None:
        outcome, generator = self.outcome, self.generator
        per_payer = Genesis.decode(self.target.genesis).caps.live_ids // 2
        while (turn := await pacer.next()) is not None:
            signer, accounts = payers[(self.earlier_count + turn[0]) // per_payer % len(payers)]
            debit, credit = generator.sample(accounts, 2)
            try:
                receipt = await client.payments.transfer(
                    debit, credit, 1 + int(generator.random() * 999), signer=signer
                )
            except Refused:
                outcome.refused_envelopes += 1
            except TallystickError:
                outcome.refused_envelopes += 1
            else:
                outcome.ok_records += 1
                outcome.envelopes += 1
                outcome.ids.append(receipt.envelope_id)
                outcome.latencies_ms.append((time.perf_counter() - turn[1]) * 1000)
