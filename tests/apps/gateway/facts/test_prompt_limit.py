"""A prompt limit assumes that images are large."""

import pytest

from tallystick_gateway.apis import APIS
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.prompt_limit import require_within_limit

pytestmark = pytest.mark.thorough

IMAGE = {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}}


@pytest.mark.parametrize("has_tokenizer", [False, True])
async def test_many_images_exceed_the_prompt_limit(has_tokenizer):
    async def check(images, image_tokens):
        route = Route(upstream="http://127.0.0.1:1/v1", max_output=9, image_tokens=image_tokens)
        body = {"model": "m", "messages": [{"role": "user", "content": [IMAGE] * images}]}
        request = APIS["chat/completions"].parse(body, {"m": route})
        counted = request.prompt_estimate(0) if has_tokenizer else None
        await require_within_limit(request, 272_000, counted)

    await check(10, 16_384)
    await check(150, 1_500)
    with pytest.raises(ApiError, match="exceeds this model's limit"):
        await check(150, 16_384)
