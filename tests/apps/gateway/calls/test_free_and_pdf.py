"""Calls whose hold is special: free models need none, and a PDF's tokens are unknown."""

import pytest
from tests.apps.gateway.conftest import INPUT, OUTPUT
from tests.apps.gateway.routing.routed_calls import (
    chat,
    hub,  # noqa: F401 - a fixture
    settings,
)

from tallystick_gateway import Gateway, Route
from tallystick_gateway.apis import CHAT
from tallystick_gateway.problems.errors import ApiError
from tallystick_ledger.records import Reserve

FREE = {"input": "free", "output": "free"}
FILE = {"filename": "a.pdf", "file_data": "data:application/pdf;base64,JVBERi0x"}
SOURCE = {"type": "base64", "media_type": "application/pdf", "data": "JVBERi0x"}


@pytest.mark.thorough
async def test_a_free_model_needs_no_funds_but_keeps_the_rate_limit(place, hub):  # noqa: F811
    key, _ = await hub.customer("bob", 0, rate_limit=2)
    async with Gateway(settings(place, own=True, prices=FREE)) as gateway:
        whole, stream, third = [await chat(place, gateway, key, stream=x > 0) for x in range(3)]
        assert (await place.chat(gateway)).json["tallystick"]["receipt"]  # with funds
    assert (whole.json["tallystick"]["hold"], whole.json["usage"]["cost"]) == (None, 0)
    assert "w4" in stream.text
    assert third.status == 429


async def test_a_pdf_is_forwarded_and_charged_even_far_beyond_its_hold(place):
    await place.market.client.units.issue(place.market.unit, place.market.payer_account, 10**7)
    place.model.prompt_tokens = 600_000
    async with Gateway(place.settings({"image_tokens": 9, "file_tokens": 5_000})) as gateway:
        for path, field, part in (
            ("chat/completions", "messages", {"type": "file", "file": FILE}),
            ("responses", "input", {"type": "input_file", **FILE}),
            ("messages", "messages", {"type": "document", "source": SOURCE}),
        ):
            await place.post(gateway, path, {field: [{"role": "user", "content": [part]}]})
            assert place.model.asked[-1].body[field][0]["content"] == [part]
    assert all(5_000 < each.maximum / INPUT < 6_000 for each in place.sent(Reserve))
    assert place.earned == 3 * (600_000 * INPUT + 5 * OUTPUT)


@pytest.mark.thorough
async def test_a_pdf_does_not_let_a_joined_provider_report_any_count(place, hub):  # noqa: F811
    lab = await hub.join("lab-c", (1, 1), {"image_tokens": 9})
    lab.model.prompt_tokens = 600_000
    messages = [{"role": "user", "content": [{"type": "file", "file": FILE}]}]
    async with Gateway(settings(place)) as gateway:
        assert (await place.chat(gateway, messages=messages)).json["usage"]["prompt_tokens"] < 99


@pytest.mark.parametrize(
    ("route", "file"),
    [
        ({"image_tokens": 0}, FILE),
        ({"file_tokens": 0}, FILE),
        ({}, {"file_id": "file-1"}),
        ({}, {"file_data": "https://example.invalid/a.pdf"}),
        ({}, {"file_data": "data:video/mp4;base64,AAAA"}),
    ],
)
def test_other_files_and_pdfs_on_text_routes_are_refused(route, file):
    route = Route(upstream="http://127.0.0.1/v1", max_output=9, **{"image_tokens": 9} | route)
    messages = [{"role": "user", "content": [{"type": "file", "file": file}]}]
    with pytest.raises(ApiError, match="PDF"):
        CHAT.parse({"model": "m", "messages": messages}, {"m": route})
