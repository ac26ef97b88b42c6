"""The fast path for a running usage agrees with the general path, also after a crash."""

import json
import random
from collections import Counter
from contextlib import closing, suppress
from functools import reduce
from unittest.mock import patch

import pytest
from tests.apps.gateway.billing.worker import PER_TOKEN, used

from tallystick import CaptureSource, HoldId
from tallystick_gateway import limits
from tallystick_gateway.apis import CHAT
from tallystick_gateway.billing.hold import Hold, NoHold
from tallystick_gateway.billing.hold_journal import Journal, OpenHold
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.isolation.memory import size_of
from tallystick_gateway.problems.errors import JournalFull
from tallystick_gateway.upstreams.estimates import Estimator, new_tracker

HOLD = HoldId(bytes(16))
CAP = 40
PRICES = (
    PER_TOKEN,
    PER_TOKEN | {"cache_read": 1},
    PER_TOKEN | {"cache_read": 1, "reasoning": 9, "request": 5},
    {"input": 2},
)
# Further fields of a usage. Those in one row are equal in Python, but not to the tracker.
DETAILS = (
    [{}],
    [{"prompt_tokens_details": None, "reasoning_tokens": 0}],
    [{"prompt_tokens_details": {"cached_tokens": x}} for x in (1, 1.0, True)],
    [{"prompt_tokens_details": {"cached_tokens": x}} for x in (0, 0.0, False)],
    [{"reasoning_tokens": x} for x in (1, True)],
    [{"completion_tokens_details": {"reasoning_tokens": 3}}],
    [{"cache_read_input_tokens": 4}],
    [{"output_tokens": 4, "new_tokens": 1}],
)


class Call:
    """A stream from its reader to its own journal, without a ledger."""

    def __init__(self, worker, request, pricing, path, *, has_fast_path=True):
        self.path, self.journal = path, Journal(path)
        self.journal.compact()
        self.journal.add(HOLD, OpenHold())
        parties, now_ns = (worker.payer, worker.own), worker.client.now_ns()
        self.hold = Hold(None, self.journal, None, None, HOLD, parties, pricing, now_ns, 0, None)
        self.tracker = tracker = new_tracker(request, 4)
        if not has_fast_path:
            tracker._add_usage_fast_path = lambda _: False
        self.reader = CHAT.reader(request, tracker)
        estimator = Estimator(request, None, None)
        self.paid = PaidCall(request, self.hold, tracker, estimator, None, 10, None)

    def close(self):
        self.journal.close()
        self.path.unlink()

    def read(self, chunk):
        return self.reader.read_event(json.dumps(chunk).encode())

    def record(self):
        self.paid.record()

    def freeze(self):
        self.tracker.freeze()

    def compact(self):
        self.journal.compact()

    def add_usage(self, usage, options):
        self.tracker.add_usage(usage, **options)

    def on_full_disk(self, step):
        full = patch.object(self.journal, "_append", side_effect=JournalFull("Full."))
        with full, suppress(JournalFull):
            getattr(self, step)()

    @property
    def state(self):
        """All that decides about a charge: in the tracker, in memory, and after a crash."""
        tracked = vars(self.tracker).copy()
        for name in ("parsed_usages", "_pattern", "_add_usage_fast_path"):
            tracked.pop(name, None)
        entries = (each.open_holds[HOLD] for each in (self.journal, Journal(self.path)))
        return tracked, self.reader.has_begun, [each.used for each in entries]


def random_steps(rng, choices):
    """Yields the steps of a stream, each as a method of `Call` with its arguments."""
    oddness = rng.choice([0.01, 0.04, 0.15])

    def mostly(usual, *others):
        return rng.choice(others) if rng.random() < oddness else usual

    count, prompt = 0, rng.choice([5, 5, 5, 1, 900])
    details, surplus = rng.choice(DETAILS[: rng.choice([1, len(DETAILS)])]), mostly(0, 4, -9)
    for _ in range(25):
        count = max(0, count + mostly(1, 0, 0, 3, -2, 30))
        details = mostly(details, *DETAILS)
        output = mostly(count, 0, count + 300, CAP + limits.MAX_OVERRUN_TOKENS + rng.randrange(2))
        total = prompt + output + surplus
        usage = {
            "prompt_tokens": mostly(prompt, 0, prompt + 1, None, True),
            "completion_tokens": mostly(output, None, float(output), str(output)),
            "total_tokens": mostly(total, None, total + 2, -1),
        } | mostly(details[0], *details)
        delta = {mostly("content", "reasoning_content"): mostly(" word", "", "long " * 40)}
        choice = {"index": rng.randrange(choices), "delta": delta}
        yield "read", {"choices": mostly([choice], []), "usage": mostly(usage, None)}
        if rng.random() < oddness:
            yield rng.choice(
                [
                    ("read", {"choices": [choice]}),
                    ("add_usage", usage, {"prompt_only": True}),
                    ("add_usage", usage, {"excludes_cache": True}),
                    ("on_full_disk", "record"),
                    ("compact",),
                    ("freeze",),
                ]
            )
        for _ in range(mostly(1, 0, 2)):  # a read of the network can bring several events
            yield ("record",)


async def streamed_request(worker, payee=None, choices=1):
    upstream = await worker.upstream({"max_output": CAP}, payee)
    options = {"continuous_usage_stats": True}
    return worker.plan(upstream, stream=True, n=choices, stream_options=options).request


def compare_paths(worker, request, pricing, steps, name=""):
    """Takes each step with and without the fast path, and returns the first call's tracker."""
    fast = Call(worker, request, pricing, worker.directory / "fast")
    general = Call(worker, request, pricing, worker.directory / "general", has_fast_path=False)
    with closing(fast), closing(general):
        for number, (step, *arguments) in enumerate(steps):
            place = f"{name} step {number}: {step} {arguments}"
            assert getattr(fast, step)(*arguments) == getattr(general, step)(*arguments), place
            assert fast.state == general.state, place
    return fast.tracker


@pytest.mark.parametrize(
    "seeds", [range(50), pytest.param(range(50, 3_000), marks=pytest.mark.extended)], ids=str
)
async def test_random_streams_have_the_same_results_on_both_paths(worker, monkeypatch, seeds):
    monkeypatch.setattr("os.fsync", lambda _: None)
    pricings = [await worker.publish(each) for each in PRICES]
    kinds = (worker.own, 1), (worker.own, 1), (worker.joined, 1), (worker.own, 2)
    requests = [await streamed_request(worker, *each) for each in kinds]
    seen = Counter()
    for seed in seeds:
        rng = random.Random(seed)
        request, pricing = rng.choice(requests), rng.choice(pricings)
        steps = random_steps(rng, request.choices)
        tracker = compare_paths(worker, request, pricing, steps, f"seed {seed}")
        seen.update(fast=tracker.usages - tracker.parsed_usages, parsed=tracker.parsed_usages)
    assert min(seen["fast"], seen["parsed"]) > 4 * len(seeds)


def chunk_of(count=None, text="a", **more):
    chunk = {"choices": [{"delta": {"content": text}}]}
    if count is None:
        return chunk
    usage = {"prompt_tokens": 5, "completion_tokens": count, "total_tokens": 5 + count}
    return chunk | {"usage": usage | more}


def reads(*counts, **more):
    return [("read", chunk_of(count, **more)) for count in counts]


NEAR_MISSES = {
    "only the prompt is wanted": [
        *reads(1),
        ("add_usage", chunk_of(2)["usage"], {"prompt_only": True}),
    ],
    "only the first prompt excludes the cache": [
        ("add_usage", chunk_of(1, cache_read_input_tokens=4)["usage"], {"excludes_cache": True}),
        *reads(2, cache_read_input_tokens=4),
    ],
    "the total is absurd": [
        *reads(2),
        *reads(2, total_tokens=10**6),
        *reads(3, total_tokens=10**6 + 1),
    ],
    "the total less the output has too many digits to print": reads(1, total_tokens=1 - 10**4_300),
    "text is skipped": [*reads(1), ("record",), *reads(2), ("freeze",), *reads(None), ("record",)],
    "reasoning is announced": reads(0, 2, text="", reasoning_tokens=3),
    "a count changes its type": [*reads(1, cached_tokens=True), *reads(2, cached_tokens=1)],
}


@pytest.mark.parametrize("name", NEAR_MISSES)
async def test_a_near_miss_has_the_same_results_on_both_paths(worker, name):
    compare_paths(worker, await streamed_request(worker), worker.pricing, NEAR_MISSES[name])


@pytest.fixture
async def call(worker):
    pricing, request = await worker.publish(PRICES[0]), await streamed_request(worker)
    with closing(Call(worker, request, pricing, worker.directory / "stream")) as made:
        yield made


def after_restart(call):
    return Journal(call.path).open_holds[HOLD]


def after_crash(call, *chunks):
    for each in chunks:
        call.read(each)
    call.record()
    return after_restart(call)


async def test_a_running_usage_is_parsed_and_journaled_in_full_only_once(call):
    for count in (1, 2, 5):
        assert after_crash(call, chunk_of(count)).used == used(f"input=5,output={count}")
    assert (call.tracker.parsed_usages, call.path.read_text().count("used ")) == (1, 1)
    assert call.path.read_text().endswith(f"more {HOLD.hex()} 4 counted\n")


@pytest.mark.parametrize(
    ("chunk", "expected"),
    [
        (chunk_of(), "output=1"),
        (chunk_of(1), "cache_read=5,output=1"),
        (chunk_of(1, cached_tokens=2), "input=3,cache_read=2,output=1"),
    ],
)
async def test_a_crash_charges_the_lowest_price_of_the_prompt(worker, chunk, expected):
    pricing, request = await worker.publish(PRICES[1]), await streamed_request(worker)
    with closing(Call(worker, request, pricing, worker.directory / "stream")) as call:
        assert after_crash(call, chunk).used.usage == used(expected).usage


async def test_a_stream_without_usage_is_journaled_in_full_only_once(call):
    for _ in range(3):
        after_crash(call, chunk_of())
    assert call.path.read_text().count("used ") == 1


async def test_output_is_labeled_as_an_estimate_until_the_server_has_counted_it(call):
    estimate = CaptureSource.GATEWAY_COUNTED
    for chunks, expected in (
        ([chunk_of(1), chunk_of()], used("input=5,output=2", estimate)),
        ([chunk_of(3)], used("input=5,output=3")),
        ([chunk_of(4)], used("input=5,output=4")),
        ([], used("input=5,output=4")),
        ([chunk_of()], used("input=5,output=5", estimate)),
        ([chunk_of(6)], used("input=5,output=6")),
        ([chunk_of(7), chunk_of()], used("input=5,output=8", estimate)),
    ):
        assert after_crash(call, *chunks).used == expected


async def test_counted_output_keeps_its_label_in_an_adopted_journal(call, worker):
    for count in (1, 3):
        after_crash(call, chunk_of(count))
    (orphan := worker.directory / "orphan").write_text(call.path.read_text())
    worker.holds.journal.adopt(orphan)
    assert worker.journaled[HOLD].used == used("input=5,output=3")


async def test_counted_output_does_not_make_an_estimate_exact(call):
    call.hold.record(used("input=5,output=1", CaptureSource.GATEWAY_COUNTED))
    call.hold.record_more(2, is_counted=True)
    assert after_restart(call).used == used("input=5,output=3", CaptureSource.GATEWAY_COUNTED)


async def test_a_free_call_streams_without_a_journal(call):
    call.paid.hold = NoHold()
    for count in (1, 2, None):
        assert after_crash(call, chunk_of(count)).used is None


async def test_the_tracker_keeps_no_copy_of_a_large_usage(call):
    call.read(chunk_of(1, speed="x" * 100_000))
    assert size_of(vars(call.tracker)) < 10_000


async def test_a_deeply_nested_usage_takes_the_general_path(call):
    nested = reduce(lambda inner, _: [inner], range(50_000), [])
    for count in (1, 2):
        call.tracker.add_usage(chunk_of(count, speed=nested)["usage"])
    assert (call.tracker.output_tokens, call.tracker.parsed_usages) == (2, 2)
