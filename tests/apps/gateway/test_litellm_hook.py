"""Tests the LiteLLM hook, called as LiteLLM calls it but with plain stand-in objects."""

import asyncio
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
from tests.apps.gateway.calls.balances import leave_only
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.litellm_stand_in import Part, Proxy, answer, hook, running
from tests.apps.gateway.waiting import until

from tallystick import CaptureSource
from tallystick_gateway import ApiKeys, Restrictions, limits
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.billing.savings import Savings
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.problems.errors import JournalFull

__all__ = ["hook"]  # fixtures

USAGE = {"prompt_tokens": 7, "completion_tokens": 5}


async def test_non_streaming_call_is_reserved_charged_and_reports_its_cost(
    hook: ModuleType, place: Place
) -> None:
    async with running(hook, place) as proxy:
        data = await proxy.ask(max_tokens=1_000, timeout=5, **{"no-log": True})
        assert data["max_tokens"] == 100  # the route's limit
        assert place.held >= 100 * OUTPUT
        said = await proxy.answer(data, answer(usage=USAGE))
        assert place.held == 0
        assert place.earned == 7 * INPUT + 5 * OUTPUT
        assert said["x-tallystick-cost"] == "0.054 TOKEN"
        assert int(said["x-tallystick-receipt"]) > 0
    assert place.charged == [(7, 5, CaptureSource.PROVIDER_REPORTED)]


@pytest.mark.extended
async def test_response_without_usage_is_charged_by_length(hook: ModuleType, place: Place) -> None:
    async with running(hook, place) as proxy:
        await proxy.answer(await proxy.ask(), answer("x" * 20))
        await proxy.answer(await proxy.ask(), answer("x" * 4_000))  # its server ignored the cap
    assert [made for _, made, _ in place.charged] == [4, 800]
    assert {source for *_, source in place.charged} == {CaptureSource.GATEWAY_COUNTED}


async def test_stream_is_charged_for_delivered_tokens(hook: ModuleType, place: Place) -> None:
    async with running(hook, place) as proxy:
        assert len([part async for part in proxy.stream(await proxy.ask(), 8)]) == 9
        left = proxy.stream(await proxy.ask(), 8)
        for _ in range(3):
            await anext(left)
        await left.aclose()  # the client disconnects
        with pytest.raises(ConnectionError):
            _ = [part async for part in proxy.stream(await proxy.ask(), 4, breaks=True)]
        assert place.held == 0
    assert [each[:2] for each in place.charged] == [(7, 8), (0, 3), (0, 4)]


async def test_streams_are_buffered_once_stops_have_saved_the_allowance(hook, place, monkeypatch):
    monkeypatch.setattr(limits, "ALLOWANCE_TOKENS", 100)
    long = [{"role": "user", "content": "word " * 200}]
    async with running(hook, place) as proxy:
        left = proxy.stream(await proxy.ask(messages=long), 8)
        await anext(left)
        await left.aclose()
        with pytest.raises(ConnectionError):
            await anext(proxy.stream(await proxy.ask(), 4, breaks=True))
        left = proxy.stream(await proxy.ask(), 8)
        await anext(left)
        await left.aclose()
        parts = [part async for part in proxy.stream(await proxy.ask(), 2)]
        assert [len(each.choices) for each in parts] == [1, 1, 0]
        assert place.held == 0
    assert [each[:2] for each in place.charged] == [(0, 1), (7, 8), (7, 2)]


async def test_a_buffered_stream_is_not_sent_unless_it_is_journaled(hook, place, monkeypatch):
    def fail(_):
        raise JournalFull("The disk is full.")

    monkeypatch.setattr(Savings, "exceed_allowance", lambda *_: True)
    monkeypatch.setattr(PaidCall, "record", fail)
    async with running(hook, place) as proxy:
        with pytest.raises(hook.Refusal) as caught:
            await anext(proxy.stream(await proxy.ask(), 4))
    assert (caught.value.status_code, place.earned, place.held) == (503, 0, 0)


async def test_a_finished_call_without_usage_pays_for_its_prompt(hook, place):
    async def parts():
        yield Part([{"index": 0, "delta": {"content": "Hi"}, "finish_reason": "stop"}])

    messages = [{"role": "user", "content": "x" * 450}]  # 100 tokens, at 4.5 bytes each
    async with running(hook, place) as proxy:
        await proxy.answer(await proxy.ask(messages=messages), answer())
        read = proxy.budgets.async_post_call_streaming_iterator_hook
        _ = [part async for part in read(proxy.user, parts(), await proxy.ask(messages=messages))]
    assert [prompt >= 100 for prompt, *_ in place.charged] == [True, True]


async def test_a_stream_beyond_its_cap_is_charged_or_stopped(
    hook: ModuleType, place: Place
) -> None:
    async with running(hook, place) as proxy:
        parts = [part async for part in proxy.stream(await proxy.ask(max_tokens=3), 50)]
        assert (len(parts), place.charged[0][1]) == (51, 50)
        stream = proxy.stream(await proxy.ask(max_tokens=3), 50)
        await leave_only(place, 0)
        for _ in range(3):
            await anext(stream)
        with pytest.raises(hook.Refusal, match="insufficient_funds"):
            await anext(stream)


@pytest.mark.parametrize("is_buffered", [False, True])
async def test_a_runaway_stream_ends_with_an_error(hook, place, monkeypatch, is_buffered):
    monkeypatch.setattr(Savings, "exceed_allowance", lambda *_: is_buffered)
    monkeypatch.setattr(UsageTracker, "is_runaway", property(lambda x: x.output_tokens > 4))
    async with running(hook, place) as proxy:
        with pytest.raises(hook.Refusal) as caught:
            _ = [part async for part in proxy.stream(await proxy.ask(), 8)]
    assert (caught.value.status_code, bool(place.charged)) == (502, not is_buffered)


async def test_litellm_gets_only_the_rebuilt_request(hook: ModuleType, place: Place) -> None:
    padded = [{"role": "user", "content": "Hi", "padding": "x"}]
    more = {"headers": {"a": "b"}, "api_key": "k", "timeout": 0.2, "mock_response": "free"}
    async with running(hook, place) as proxy:
        data = await proxy.ask(messages=padded, n_predict=4, top_k=3, **more)
    assert not data.keys() & {"n_predict", *more}
    assert (data["max_tokens"], data["top_k"]) == (4, 3)
    assert data["messages"] == [{"role": "user", "content": "Hi"}]


async def test_failed_call_is_free_and_releases_its_hold(hook: ModuleType, place: Place) -> None:
    async with running(hook, place) as proxy:
        data = await proxy.ask()
        await proxy.fail(data)
        await proxy.fail(data)
        await until(lambda: place.held == 0)
        with pytest.raises(hook.Refusal, match="payment_required"):
            await proxy.answer(data, answer())
        with pytest.raises(hook.Refusal, match="payment_required"):
            await anext(proxy.stream({"metadata": {"tallystick": None}}, 3))
    assert place.earned == 0


@pytest.mark.extended
async def test_restarted_request_has_only_one_hold(hook: ModuleType, place: Place) -> None:
    """LiteLLM restarts a request to try another model, and drops the hook's saved state."""
    async with running(hook, place) as proxy:
        await proxy.ask()
        first = place.held
        data = await proxy.ask()
        await until(lambda: place.held == first)
        other = await asyncio.create_task(proxy.ask())  # another request
        assert place.held == 2 * first
        for each in (data, other):
            await proxy.answer(each, answer(usage=USAGE))
        assert place.held == 0


@pytest.mark.extended
async def test_request_that_ends_without_a_callback_releases_its_hold(
    hook: ModuleType, place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(hook, place) as proxy:
        monkeypatch.setattr(hook, "_BEGINS_WITHIN_S", 0.01)
        await asyncio.create_task(proxy.ask())
        await until(lambda: place.held == 0)


@pytest.mark.extended
async def test_forged_client_metadata_cannot_affect_a_call(hook: ModuleType, place: Place) -> None:
    async with running(hook, place) as proxy:
        data = await proxy.ask(metadata={"tallystick": {"cost": "0"}, "mine": 1}, user="ann")
        assert data["metadata"]["mine"] == 1
        held = place.held
        for guess in ("same", "", None, {"cost": "0"}):  # including the call id
            forged = {"metadata": {"tallystick": guess}}
            await proxy.fail(forged)
            headers = proxy.budgets.async_post_call_response_headers_hook
            assert await headers(forged, proxy.user, None) is None
        assert place.held == held
        await proxy.answer(data, answer(usage=USAGE))
    assert len(place.charged) == 1


@pytest.mark.parametrize(
    ("call", "status", "code"),
    [
        ({"call_type": "aembedding"}, 400, "unsupported_endpoint"),
        ({"extra_body": {"max_tokens": 9_999}}, 400, "unsupported_parameter"),
        ({"model": "m-large"}, 404, "model_not_found"),
    ],
)
async def test_request_with_unbounded_cost_is_rejected(
    hook: ModuleType, place: Place, call: dict[str, Any], status: int, code: str
) -> None:
    async with running(hook, place) as proxy:
        with pytest.raises(hook.Refusal) as caught:
            await proxy.ask(**call)
        assert (caught.value.status_code, caught.value.detail["error"]["code"]) == (status, code)
        assert place.held == 0


@pytest.mark.extended
@pytest.mark.parametrize(
    ("stream", "sent", "forwarded"),
    [(True, 0.2, 15), (True, 40, 40), (True, 10**9, 600), (True, "1", None), (False, 40, None)],
)
async def test_client_retries_are_ignored_and_short_timeouts_are_raised(
    hook, place, stream, sent, forwarded
):
    async with running(hook, place) as proxy:
        data = await proxy.ask(stream=stream, num_retries=8, timeout=0.2, stream_timeout=sent)
        assert not {"num_retries", "timeout"} & data.keys()
        assert data.get("stream_timeout") == forwarded
        assert data.get("client_side_timeout", False) == bool(forwarded)
        await proxy.fail(data)


@pytest.mark.extended
async def test_payment_errors_match_the_gateways_errors(
    hook: ModuleType, place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refusal(proxy: Proxy) -> tuple[int, str, str | None]:
        with pytest.raises(hook.Refusal) as caught:
            await asyncio.create_task(proxy.ask())
        said = caught.value
        return said.status_code, said.type, (said.headers or {}).get("Retry-After")

    monkeypatch.setattr(limits, "WAIT_FOR_HOLDS_S", 0.2)
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 0.0)
    async with running(hook, place) as proxy:
        first = await proxy.ask()
        await leave_only(place, 10)
        assert await refusal(proxy) == (429, "requests", "1")  # the first call holds the funds
        await proxy.answer(first, answer(usage=USAGE | {"completion_tokens": 10}))
        await leave_only(place, 10)
        assert await refusal(proxy) == (402, "insufficient_quota", None)
        monkeypatch.setattr(limits, "RESERVE_DEADLINE_S", 0.5)
        monkeypatch.setattr(limits, "END_DEADLINE_S", 0.5)
        await place.market.cluster.nodes[0].stop()
        assert await refusal(proxy) == (503, "server_error", "1")


async def test_only_the_gateways_keys_can_pay(
    hook: ModuleType, place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(hook, place) as proxy:
        user = await proxy.budgets.find_user(place.api_key)
        assert user == {"api_key": place.api_key, "key_alias": "ann"}
        with pytest.raises(hook.HTTPException, match="401: This API key"):
            await proxy.budgets.find_user("sk-tally-other")
        monkeypatch.setattr(hook, "budgets", proxy.budgets)
        chat, health, queue = (
            SimpleNamespace(scope={"path": f"/ai{path}", "root_path": "/ai/"})
            for path in ("/v1/chat/completions", "/health", "/queue/chat/completions")
        )
        assert (await hook.user_of(chat, place.api_key))["key_alias"] == "ann"
        for other in (health, queue):  # these call models without the hook
            with pytest.raises(hook.HTTPException, match="403"):
                await hook.user_of(other, place.api_key)
        with pytest.raises(hook.HTTPException, match="401"):
            await hook.user_of(chat, None)
        proxy.user.api_key = None
        with pytest.raises(hook.Refusal, match="invalid_api_key"):
            await proxy.ask()


async def test_a_key_with_a_region_is_refused(hook: ModuleType, place: Place) -> None:
    """LiteLLM chooses the deployment, so the gateway cannot know its region."""
    ApiKeys(place.directory).restrict("ann", Restrictions(regions=["eu"]))
    async with running(hook, place) as proxy:
        with pytest.raises(hook.Refusal, match="region"):
            await proxy.ask()
