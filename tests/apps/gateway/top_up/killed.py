"""Credits one payment, and is killed at a step. The arguments are DIRECTORY STEP ACCOUNT."""

import asyncio
import os
import signal
import sys

from tallystick import AsyncClient
from tallystick_gateway import Settings
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.top_up import TopUps

STEPS = {
    "recorded": (Payments, "swap"),
    "signed": (AsyncClient, "submit"),
    "transferred": (Payments, "complete"),
}
LIFETIME_S = 5


async def main(directory: str, step: str, account: str) -> None:
    settings, draft = Settings.load(directory), AsyncClient.draft
    setattr(*STEPS[step], lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL))
    AsyncClient.draft = lambda client, signer: draft(client, signer, LIFETIME_S)
    async with AsyncClient.from_profile(settings.profile) as client:
        top_ups = TopUps(client, Database(settings.directory), settings)
        await top_ups.credit("bank", step, bytes.fromhex(account), 7)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
