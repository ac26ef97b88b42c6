"""The steps of an agent that pays by x402."""

from collections.abc import Callable
from typing import Any, TypeAlias

import aiohttp
from x402 import x402Client
from x402.http.utils import decode_payment_required_header, encode_payment_signature_header
from x402.schemas import PaymentRequirements

ASKED = {"model": "m-small", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 5}
Answer: TypeAlias = tuple[int, Any, dict[str, Any]]
Change: TypeAlias = Callable[[PaymentRequirements], PaymentRequirements]


async def ask(url: str, payment: str = "", api_key: str = "x402", **more: Any) -> Answer:
    """Sends a call with or without a payment; returns status, headers and body."""
    headers = {"Authorization": f"Bearer {api_key}"}
    headers |= {"PAYMENT-SIGNATURE": payment} if payment else {}
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"{url}/chat/completions", json=ASKED | more, headers=headers) as answer,
    ):
        return answer.status, answer.headers, await answer.json()


async def payment_for(
    url: str, wallet: x402Client, change: Change = lambda offer: offer, **more: Any
) -> str:
    """Requests a call's price and signs a payment for it, optionally with altered terms."""
    status, headers, _ = await ask(url, **more)
    assert status == 402
    required = decode_payment_required_header(headers["PAYMENT-REQUIRED"])
    required.accepts = [change(each) for each in required.accepts]
    return encode_payment_signature_header(await wallet.create_payment_payload(required))
