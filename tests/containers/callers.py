"""Customers that call a gateway without pause, and reuse their connections.

They retry only the refusal of a stopping gateway, and only once.
"""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal

import aiohttp

TOKEN_S = 0.05  # the model server's time for each token
_BUSY_CODES = ("gateway_overloaded", "payments_unavailable", "database_unavailable")


def is_busy(error: Exception) -> bool:
    """Returns whether a call failed because the gateway's machine was too slow for its timeouts."""
    return any(code in repr(error) for code in _BUSY_CODES)


@dataclass
class Callers:
    address: str
    api_key: str
    token_s: float = TOKEN_S
    costs: list[Decimal] = field(default_factory=list)
    failures: list[tuple[float, Exception]] = field(default_factory=list)

    async def stream(self, http: aiohttp.ClientSession, tokens: int) -> Decimal:
        """Makes a streamed call, checks that it is complete, and returns its cost in USD."""
        messages = [{"role": "user", "content": "Hi!"}]
        body = {"model": "m-small", "stream": True, "max_tokens": tokens, "messages": messages}
        url = f"http://{self.address}:8080/v1/chat/completions"
        headers = {"Authorization": f"Bearer {self.api_key}"}
        for _ in range(2):
            async with http.post(url, json=body, headers=headers) as response:
                text = await response.text()
            if response.status != 503 or "shutting_down" not in text:
                break
        assert text.endswith("data: [DONE]\n\n"), text[-500:]
        events = [json.loads(x[6:]) for x in text.splitlines() if x.startswith("data: {")]
        deltas = [choice["delta"] for each in events for choice in each.get("choices", ())]
        assert sum(bool(each.get("content")) for each in deltas) == tokens, text[-500:]
        self.costs.append(Decimal(events[-1]["tallystick"]["cost"].removesuffix(" USD")))
        return self.costs[-1]

    @asynccontextmanager
    async def calling(self, *durations_s: float) -> AsyncIterator[None]:
        """Runs a customer for each duration of a call, and lets their last calls finish."""
        stop = asyncio.Event()

        async def repeat(tokens: int) -> None:
            async with aiohttp.ClientSession() as http:
                while not stop.is_set():
                    try:
                        await self.stream(http, tokens)
                    except (aiohttp.ClientError, AssertionError) as error:
                        self.failures.append((time.monotonic(), error))
                        await asyncio.sleep(2 * self.token_s)

        async with asyncio.TaskGroup() as group:
            for each in durations_s:
                group.create_task(repeat(round(each / self.token_s)))
            yield
            stop.set()
