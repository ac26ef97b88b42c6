"""Reads the prompt's counts that follow an abort or an error event.

vLLM and SGLang report the failure first, and only then the usage with the cache hit. The output
counts in that usage are ignored, because they cover tokens that nobody received.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from tallystick_gateway import limits
from tallystick_gateway.apis.base import ResponseParser
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.upstreams.body import UpstreamBody
from tallystick_gateway.upstreams.client import NETWORK_ERRORS


async def read_prompt_usage(
    body: UpstreamBody, reader: ResponseParser, unread: Iterable[bytes]
) -> None:
    """Reads on for at most `DRAIN_S`, starting with the `unread` events that have already arrived.

    The call has already failed, so a further failure only ends the reading.
    """
    if not reader.awaits_prompt_usage:
        return
    with suppress(ApiError, RecursionError, *NETWORK_ERRORS):  # includes TimeoutError
        async with asyncio.timeout(limits.DRAIN_S):
            while all(map(reader.read_after_failure, unread)):
                if not (data := await body.read()):
                    return
                unread = body.split(data, reader.retained)
