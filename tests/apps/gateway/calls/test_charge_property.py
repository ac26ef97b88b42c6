"""A seeded property: a call never costs more than its whole answer, with its cache hit.

That holds however the answer is split into chunks and wherever it is cut off, and the charge does
not depend on earlier calls. The tokenizer is a byte-pair encoder, whose
prefixes of a word can have more tokens than the word.
"""

import asyncio
import json
import random
from itertools import pairwise

import aiohttp
import pytest
from aiohttp import web
from tests.apps.gateway.conftest import INPUT, OUTPUT, PRICES
from tests.apps.gateway.waiting import until
from tests.tiers import first_in_ci
from tokenizers import Tokenizer, models

from tallystick import NameKind
from tallystick_gateway import Gateway, limits

pytestmark = pytest.mark.thorough

WORDS = ["hello", "help", "shell", "a", "7", "é", "中文", "\n"]
MERGES = [("l", "o"), ("l", "lo"), ("e", "llo"), ("h", "ello"), ("Ġ", "hello"), ("l", "p")]
PATHS = ("chat/completions", "completions", "responses", "messages")


def save_tokenizer(folder):
    letters = [chr(code) for code in (*range(33, 127), *range(161, 173), *range(174, 324))]
    texts = [*letters, *("".join(pair) for pair in MERGES)]
    tokenizer = Tokenizer(models.BPE({x: i for i, x in enumerate(texts)}, MERGES, byte_level=True))
    tokenizer.save(folder / "tokenizer.json")
    encoder = tokenizer.compile()
    return lambda text: len(encoder.encode(text))


def events_of(path, pieces, prompt, cached, output):
    """Returns the events of a whole answer."""
    if path == "responses":
        usage = {"input_tokens": prompt, "output_tokens": output}
        usage["input_tokens_details"] = {"cached_tokens": cached}
        deltas = [{"type": "response.output_text.delta", "delta": each} for each in pieces]
        return [*deltas, {"type": "response.completed", "response": {"usage": usage}}]
    if path == "messages":
        usage = {"input_tokens": prompt - cached, "cache_read_input_tokens": cached}
        end = {"delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": output}}
        return [
            {"type": "message_start", "message": {"usage": usage}},
            *({"type": "content_block_delta", "delta": {"text": each}} for each in pieces),
            {"type": "message_delta"} | end,
        ]
    usage = {"prompt_tokens": prompt, "completion_tokens": output, "cached_tokens": cached}
    return [
        *({"choices": [{"text": each, "delta": {"content": each}}]} for each in pieces),
        {"choices": [{"finish_reason": "stop"}]},
        {"choices": [], "usage": usage},
    ]


class Case:
    """One answer, split and cut off at random."""

    def __init__(self, seed, count):
        draw = random.Random(seed)
        question, answer = (" ".join(draw.choices(WORDS, k=draw.randint(1, 30))) for _ in range(2))
        prompt, output = count(question) + 3, count(answer)
        cached = draw.randint(0, prompt - 1)
        self.whole_cost = (prompt - cached) * INPUT + cached + output * OUTPUT
        cuts = draw.sample(range(len(answer)), draw.choice([0, len(answer) // 4, len(answer)]))
        pieces = [answer[a:b] for a, b in pairwise(sorted({0, *cuts, len(answer)}))]
        self.path = draw.choice(PATHS)
        field = {"completions": "prompt", "responses": "input"}.get(self.path, "messages")
        given = [{"role": "user", "content": question}] if field == "messages" else question
        self.body = {"model": "m-small", "stream": True, field: given}
        events = events_of(self.path, pieces, prompt, cached, output)
        stream = "".join(f"data: {json.dumps(each)}\n\n" for each in events).encode()
        near_the_end = len(stream) - draw.randint(1, 400)
        self.ending = draw.choice(["whole", "server fails", "client leaves"])
        end = draw.choice([draw.randint(0, len(stream)), max(0, near_the_end)])
        self.stream = stream if self.ending == "whole" else stream[:end]


# A sixth of the calls wait for the timeout of their prompt's count, so each part is short.
FURTHER_SEEDS = [range(first, first + 80) for first in range(40, 600, 80)]


@pytest.mark.parametrize("seeds", first_in_ci([range(40), *FURTHER_SEEDS]))
async def test_truncated_or_split_stream_never_costs_more_than_the_full_response(
    place, monkeypatch, seeds
):
    monkeypatch.setattr(limits, "DRAIN_S", 0.01)
    monkeypatch.setattr(limits, "MAX_READ_ON_S", 0.01)
    monkeypatch.setattr(limits, "KEEP_ALIVE_S", 0.03)
    count = save_tokenizer(place.directory)
    await place.market.client.names.ensure(
        [(NameKind.METER, "cache_read")], signer=place.market.payee
    )
    current, has_sent = [], asyncio.Event()

    async def serve(request):
        if not request.path.endswith(current[-1].path):
            return web.Response(status=404)
        if len(current) % 4 == 0:  # a slow start gets keep-alives before any output
            await asyncio.sleep(3 * limits.KEEP_ALIVE_S)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(current[-1].stream)
        has_sent.set()
        if current[-1].ending == "client leaves":
            await asyncio.Event().wait()
        return response

    async def cost(case, session):
        current.append(case)
        has_sent.clear()
        before, keep_alive_count = place.earned, 0
        async with session.post(f"{gateway.url}/{case.path}", json=case.body) as response:
            async for line in response.content:
                if has_sent.is_set() and (b"keep-alive" in line or b"event: ping" in line):
                    keep_alive_count += 1
                # The first can overtake the server's output. By the second, all of it has arrived.
                if case.ending == "client leaves" and keep_alive_count == 2:
                    break
        await until(lambda: place.held == 0)
        return place.earned - before

    app = web.Application()
    app.router.add_post("/{path:.*}", serve)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    route = {"upstream": f"http://127.0.0.1:{runner.addresses[0][1]}/v1", "tokenizer": "."}
    route |= {"max_output": 200, "prices": PRICES | {"cache_read": "1000"}}
    cases = [Case(seed, count) for seed in seeds]
    await place.market.client.units.issue(place.market.unit, place.market.payer_account, 10**7)
    async with (
        Gateway(place.settings(route, max_abandoned=10_000)) as gateway,
        aiohttp.ClientSession(headers={"Authorization": f"Bearer {place.api_key}"}) as session,
    ):
        costs = [await cost(case, session) for case in cases]
        for seed, case, paid in zip(seeds, cases, costs, strict=True):
            assert paid <= case.whole_cost, seed
            assert case.ending != "whole" or paid == case.whole_cost, seed
        assert [await cost(case, session) for case in reversed(cases)] == costs[::-1]
    await runner.cleanup()
    assert sum(paid > 0 for paid in costs) > len(costs) * 3 / 4
