"""Keeps customers apart in the prompt cache of vLLM, SGLang, OpenAI and DeepSeek.

Otherwise `cached_tokens`, or the time to the first token, shows a customer whether another has sent
the same prompt. Other servers get no salt, because a vendor may refuse an unknown field.
"""

import asyncio
import hmac
from collections.abc import Callable
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.model_list import ServerStatus

_FIELD: Final = "cache_salt"
_PROGRAMS: Final = frozenset({"vllm", "sglang"})
# The fields that vendors document for this purpose, by host and API.
_VENDOR_FIELDS: Final = {
    ("api.openai.com", "chat/completions"): "prompt_cache_key",
    ("api.openai.com", "responses"): "prompt_cache_key",
    ("api.deepseek.com", "chat/completions"): "user_id",
}


class CacheSalts:
    """Learns from the servers' lists of models which of them take a salt.

    Attributes:
        key: The salts' secret. Workers that share it also share each customer's cache.
    """

    def __init__(self, read_list: Callable[[Route], asyncio.Task[ServerStatus]]) -> None:
        self.key = MACHINE.random_bytes(32)
        self._read_list = read_list
        self._takes_salt: dict[str, bool] = {}  # by address, once a first read has ended
        self._next_read_at: dict[str, float] = {}

    async def identify(self, request: Request) -> None:
        """Reads a server's list if that is due. Only the server's first calls wait for it."""
        if not request.customer:  # the gateway's own test call
            return
        address, now = request.route.upstream, asyncio.get_running_loop().time()
        is_new = address not in self._takes_salt
        if is_new or now >= self._next_read_at[address]:
            self._next_read_at[address] = now + limits.UPSTREAM_CHECK_CACHE_S
            reading = self._read_list(request.route)
            reading.add_done_callback(partial(self._learn, address))
            if is_new:
                await asyncio.wait([reading])

    def _learn(self, address: str, reading: asyncio.Task[ServerStatus]) -> None:
        """A server that lists no model, as in an outage, stays what it was."""
        self._takes_salt.setdefault(address, False)
        if reading.cancelled() or reading.exception():
            return
        status = reading.result()
        if status.models:
            self._takes_salt[address] = not _PROGRAMS.isdisjoint(status.owners)
        if status.is_up and status.status < 500:
            self._next_read_at[address] = reading.get_loop().time() + limits.SERVER_KIND_S

    def add_to(self, body: Json, request: Request) -> None:
        """Sets the salt to a keyed hash of the customer, and of any salt that it has sent."""
        address = request.route.upstream
        domain = ".".join((urlsplit(address).hostname or "").split(".")[-3:])  # without a region
        vendors_field = _VENDOR_FIELDS.get((domain, request.api.path))
        name = _FIELD if self._takes_salt.get(address) else vendors_field
        if request.customer and name:
            content = request.customer + dumps(body.get(name))
            body[name] = hmac.digest(self.key, content, "sha256").hex()
