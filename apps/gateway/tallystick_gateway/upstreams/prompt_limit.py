"""Enforces a route's `max_input` before the model server has counted the prompt.

Most vendors publish no tokenizer. Without one, the estimate here is meant to be too high for prose,
code and numbers. Random letters and rare characters can take more tokens than it assumes.
"""

import asyncio
import re
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.upstream_errors import CONTEXT_LENGTH
from tallystick_gateway.problems.errors import ApiError

# Four Latin letters, two of another alphabet, an indentation, or any other character.
_TOKEN: Final = re.compile(r" ?(?:[A-Za-z][a-z]{0,3}|[\u0080-\u07ff]{1,2}|[^\s0-9])| {1,8}|(?s:.)")
_SLICE_CHARACTERS: Final = 16_384  # matching holds the interpreter's lock


async def require_within_limit(request: Request, limit: int, counted: int | None) -> None:
    """Raises ApiError for a prompt that is too long. `counted` comes from a tokenizer."""
    tokens = await asyncio.to_thread(_estimate, request, limit) if counted is None else counted
    tokens += limits.TEMPLATE_TOKENS + limits.MESSAGE_TOKENS * request.prompt.messages
    large_image = min(request.route.image_tokens, limits.LARGE_IMAGE_TOKENS)
    # Both counts already include each image at its usual size.
    tokens += request.prompt.images * max(0, large_image - limits.IMAGE_TOKENS)
    if request.prompt.files:  # their length is unknown, and a low limit must not refuse them all
        tokens += min(request.route.file_tokens, limit // 2)
    if tokens > limit:
        message = f"The prompt exceeds this model's limit of about {limit:,} tokens. Shorten it."
        raise ApiError(400, CONTEXT_LENGTH, message)


def _estimate(request: Request, limit: int) -> int:
    """Stops counting once the limit is exceeded."""
    text, tokens = (
        "\n".join([*request.prompt.texts, *request.prompt.labels, request.extras_json]),
        0,
    )
    for start in range(0, len(text), _SLICE_CHARACTERS):
        tokens += len(_TOKEN.findall(text, start, start + _SLICE_CHARACTERS))
        if tokens > limit:
            break
    return request.prompt_estimate(tokens)
