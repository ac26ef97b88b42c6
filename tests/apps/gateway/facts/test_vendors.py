"""Model lists and test calls, against mocks of vendors."""

import pytest
from tests.apps.gateway.billing_vendors import CLAUDE, CODEX, GPT, Anthropic, OpenAi
from tests.apps.gateway.fake_vendor import KEY, running_vendor

from tallystick_gateway import Route
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.upstreams.discovery import sample
from tallystick_gateway.upstreams.model_list import ServerStatus
from tallystick_gateway.upstreams.server_check import read_status, warnings_of

pytestmark = pytest.mark.thorough


def route_to(vendor, key=KEY):
    return Route(upstream=vendor.url, max_output=4_096).with_secret(key, {})


async def test_anthropic_lists_all_pages_and_refuses_a_wrong_key():
    with running_vendor(Anthropic) as vendor:
        status = await read_status(route_to(vendor), 60)
        assert (len(status.models), status.context_lengths[CLAUDE]) == (23, 1_000_000)
        assert (await read_status(route_to(vendor, "wrong"), 60)).status == 401
        with pytest.raises(ApiError, match="denied"):
            await sample(route_to(vendor, "wrong"), CLAUDE, "messages")


@pytest.mark.parametrize(
    "lists",
    [
        {"models": [{"id": "a"}, {"id": "b"}]},
        {"models": {"data": [{"id": "a"}, {"id": "b", "top_provider": {}}], "has_more": True}},
        {
            "models": {"data": [{"id": "a", "top_provider": {}}]},
            "embeddings/models": {"data": [{"id": "b"}]},
        },
    ],
    ids=["together", "endless", "openrouter"],
)
async def test_other_lists_are_read_whole(lists):
    with running_vendor(OpenAi, lists=lists) as vendor:
        status = await read_status(route_to(vendor), 60)
    assert (status.status, status.models) == (200, {"a", "b"})


@pytest.mark.parametrize(
    ("kind", "model", "known_api", "api"),
    [
        (Anthropic, CLAUDE, "messages", "messages"),
        (OpenAi, CODEX, "responses", "responses"),
        (OpenAi, "unknown-codex", "", "responses"),
        *((OpenAi, model, "", "chat/completions") for model in (GPT, "o3", "qwen3-32b")),
    ],
)
async def test_a_test_call_passes_if_customers_are_served(kind, model, known_api, api):
    with running_vendor(kind) as vendor:
        found = await sample(route_to(vendor), model, known_api)
    assert (found.text, found.tokens, found.api, len(vendor.bill)) == ("Good day", 3, api, 1)
    assert (found.needs_stream, bool(found.refusal)) == ("qwen" in model, "unknown" in model)


@pytest.mark.parametrize(("path", "count"), [("v1beta/openai", 1), ("api/paas/v4", 1), ("api", 2)])
def test_only_an_address_without_a_version_is_doubted(path, count):
    route = Route(upstream=f"http://vendor.invalid/{path}", max_output=0)
    assert len(warnings_of(route, ServerStatus(404), [])) == count
    assert not warnings_of(route, ServerStatus(200, frozenset({"models/a", "models/b"})), ["a"])
