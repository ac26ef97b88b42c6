"""The provider: a streaming service that has only its own key.

`customers.json` maps each API key to the account of its holder. Establish that link when you sign a
customer up, and never take an account from a request: a mandate would then pay for anybody's calls.
"""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse, StreamingResponse

import tallystick as ts

MODEL = "echo"
MAX_WORDS = 50
MAX_DURATION_S = 20
REVENUE = "provider.usd"
CUSTOMERS = json.loads(Path("customers.json").read_text(encoding="utf-8"))
STATUS = {
    ts.InvalidArgument: 400,
    ts.HoldNotAccepted: 402,
    ts.RecordRefused: 402,
    ts.TallystickError: 503,
}

ledger = ts.AsyncClient.from_profile(read_deadline_s=5, batch_captures=True)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with ledger:
        yield


async def refuse(_: Request, error: ts.TallystickError) -> JSONResponse:
    status = next(STATUS[kind] for kind in STATUS if isinstance(error, kind))
    return JSONResponse({"error": error.message}, status)


app = FastAPI(lifespan=lifespan, exception_handlers={ts.TallystickError: refuse})


def usage(input_count: int, output_count: int) -> ts.Usage:
    return ts.Usage({ts.Meter.INPUT: input_count, ts.Meter.OUTPUT: output_count})


async def current_offer() -> tuple[ts.CardTerms, int]:
    """Returns the terms of a call, and its highest cost."""
    card = await ledger.cards.current(ledger.principal, MODEL)
    longest = card.served(MODEL, usage(MAX_WORDS, MAX_WORDS))
    return card.terms(MODEL), card.price(MODEL, longest, ledger.now_ns())


async def payment(
    api_key: Annotated[str, Header()],
    mandate: Annotated[str, Header()] = "",
    hold: Annotated[str, Header()] = "",
) -> AsyncIterator[ts.Hold]:
    """Secures the payment before the response starts, and captures it however the response ends."""
    account = CUSTOMERS.get(api_key)
    if account is None:
        raise HTTPException(401, "Unknown API key.")
    terms, amount = await current_offer()
    if mandate:  # the ledger checks that the mandate is for this account
        life_s = 2 * MAX_DURATION_S  # it needs no extension, which the consumer could prevent
        reservation = ledger.holds.reserve(
            account, REVENUE, amount, terms=terms, mandate=mandate, expires_in_s=life_s
        )
    else:
        reservation = ledger.holds.accept(
            hold,
            payer_account=account,
            payee_account=REVENUE,
            terms=terms,
            min_amount=amount,
            duration_s=MAX_DURATION_S,
        )
    async with reservation as held:
        yield held


@app.get("/offer")
async def offer() -> dict[str, str | int]:
    _, amount = await current_offer()
    revenue = await ledger.accounts.get(REVENUE)
    return {
        "provider": ledger.principal.hex(),
        "account": revenue.account.hex(),
        "model": MODEL,
        "amount": amount,
        "duration_s": MAX_DURATION_S,
    }


@app.post("/chat")
async def chat(prompt: str, hold: Annotated[ts.Hold, Depends(payment)]) -> StreamingResponse:
    words = prompt.split()[:MAX_WORDS]
    await hold.observe_usage(usage(len(words), 0))

    async def stream() -> AsyncIterator[str]:
        with suppress(ts.HoldExhausted):
            for count, word in enumerate(words, 1):
                await asyncio.sleep(0.02)  # the model's work
                await hold.observe_usage(usage(len(words), count))
                yield f"{word.upper()} "

    return StreamingResponse(stream())
