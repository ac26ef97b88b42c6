"""A program that pays continuously, under the last release's SDK or today's.

    python payer.py CLUSTER RECEIPT

It prints a line for each payment until its standard input closes. It then checks all its payments
against the ledger, and prints a final line that starts with `end` and lists any problems as JSON.
The first payment's receipt is written to the file RECEIPT.

It imports only the SDK, and uses only what the last release's manual shows.
"""

import asyncio
import itertools
import json
import os
import sys
from collections import defaultdict
from pathlib import Path

from tallystick import AsyncClient, HistoryFilter, Signer, SigningKey, TallystickError

WORKERS = 4
PAUSE_S = 0.05
MONEY = 1_000_000_000


async def main(cluster: str, receipt: Path) -> None:
    """Pays, then compares the responses with the ledger."""
    key, told, failed = SigningKey(os.urandom(32)), {}, 0
    async with AsyncClient.from_profile(cluster) as client:
        me = Signer(key, (await client.principals.register(key)).id)
        name = f"U{os.urandom(4).hex()}".upper()
        unit = (await client.units.create(name, exponent=0, issuer=me.principal)).id
        mine, theirs = [(await client.accounts.open(unit, signer=me)).id for _ in range(2)]
        issued = await client.units.issue(unit, mine, MONEY, signer=me)
        proof = await client.proofs.receipt(mine, issued.sequence, signer=me)
        await asyncio.to_thread(receipt.write_text, proof.encode(), encoding="utf-8")
        numbers = itertools.count(1)
        end = asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)

        async def work() -> None:
            nonlocal failed
            while not end.done():
                number = next(numbers)
                try:
                    done = await client.payments.transfer(
                        mine, theirs, 1, reference=number, signer=me
                    )
                except TallystickError as error:
                    failed += 1
                    print(f"failed {type(error).__name__}: {error}".replace("\n", " "), flush=True)
                else:
                    told[number] = [done.sequence]
                    print("paid", flush=True)
                await asyncio.sleep(PAUSE_S)

        await asyncio.gather(*(work() for _ in range(WORKERS)))
        found = defaultdict(list)
        paid = HistoryFilter(counterparty=mine)
        async for entry in client.history(theirs, wanted=paid, signer=me):
            found[entry.record.reference].append(entry.sequence)
        faults = [
            f"payment {number} was answered with {told.get(number, 'an error')}, "
            f"and the ledger has {found[number]}"
            for number in sorted(told.keys() | found.keys())
            if found[number] != told.get(number, found[number][:1])
        ]
        if await client.accounts.balance(theirs, signer=me) != sum(map(len, found.values())):
            faults.append("the balance is not the sum of the payments")
    print("end", json.dumps(faults), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], Path(sys.argv[2])))
