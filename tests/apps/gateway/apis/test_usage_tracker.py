"""The usage reader and the tracker: what servers report, and what is charged for it."""

import pytest
from tests.apps.gateway.hub.token_samples import ROUTE

from tallystick import Meter, Usage, parse_usage
from tallystick.prices._server_usage import read_usage
from tallystick_gateway.apis import MESSAGES
from tallystick_gateway.apis.cache_lifetimes import reported_writes, requested_writes
from tallystick_gateway.apis.usage_tracker import UsageTracker


def usage(prompt, output, **more):
    return {"prompt_tokens": prompt, "completion_tokens": output} | more


def cached(count, **more):
    return {"prompt_tokens_details": {"cached_tokens": count} | more}


def reasoning(count):
    return {"completion_tokens_details": {"reasoning_tokens": count}}


def tracker(choices=1, prompts=1):
    return UsageTracker(
        prompt_estimate=4, prompt_bound=50, output_bound=20, choices=choices, prompts=prompts
    )


def charged(tracked):
    used = tracked.used()
    return str(used.usage) + (" estimated" if used.is_estimate else "")


@pytest.mark.parametrize(
    ("reported", "meters"),
    [
        (usage(10, 5, **cached(9)), "input=1,cache_read=9,output=5"),
        (usage(10, 5, cached_tokens=9), "input=1,cache_read=9,output=5"),
        (usage(10, 5, prompt_cache_hit_tokens=9), "input=1,cache_read=9,output=5"),
        (usage(10, 5, cache_read_input_tokens=9, **cached(9)), "input=1,cache_read=9,output=5"),
        (usage(1, 5, cache_read_input_tokens=9), "input=1,cache_read=9,output=5"),
        (usage(10, 5, total_tokens=24, **cached(9)), "input=10,cache_read=9,output=5"),
        (usage(10, 5, **cached(99)), "cache_read=10,output=5"),
        (usage(10, 5, **cached(9, image_tokens=4)), "input_image=1,cache_read=9,output=5"),
        (
            usage(10, 5, **cached(2, cache_write_tokens=7)),
            "input=1,cache_read=2,cache_write=7,output=5",
        ),
        (
            usage(10, 5, **cached(6, image_tokens=5, cached_tokens_details={"image_tokens": 2})),
            "input=1,input_image=3,cache_read=6,output=5",
        ),
        (usage(10, 5, total_tokens=15, **reasoning(3)), "input=10,output=2,reasoning=3"),
        (usage(10, 5, total_tokens=15, reasoning_tokens=3), "input=10,output=2,reasoning=3"),
        (usage(10, 5, total_tokens=18, **reasoning(3)), "input=10,output=5,reasoning=3"),
        (usage(10, 5, total_tokens=45), "input=10,output=5,reasoning=30"),
        (usage(10, 5, **reasoning(30)), "input=10,output=5,reasoning=30"),
        (usage(10.0, 5, total_tokens=0, prompt_tokens_details=None), "input=10,output=5"),
        (usage(None, 5, total_tokens=15), "input=10,output=5"),
        (usage(10, 5, input_tokens=0, output_tokens=0, **cached("x")), "input=10,output=5"),
    ],
)
def test_counts_are_read_wherever_a_server_puts_them(reported, meters):
    report = read_usage(reported)
    assert Usage(report.prompt | report.output) == parse_usage(meters)
    assert not report.unknown_fields


def test_anthropics_prompt_excludes_its_cache():
    reported = {"input_tokens": 20, "cache_read_input_tokens": 9, "output_tokens": 5}
    reported |= {
        "cache_creation_input_tokens": 7,
        "cache_creation": {"ephemeral_1h_input_tokens": 4},
    }
    prompt = Usage(read_usage(reported, excludes_cache=True).prompt)
    assert prompt == parse_usage("input=20,cache_read=9,cache_write=3,cache_write_1h=4")


def test_anthropics_cache_writes_are_charged_without_their_total():
    reported = {"input_tokens": 20, "cache_creation": {"ephemeral_1h_input_tokens": 4}}
    prompt = Usage(read_usage(reported, excludes_cache=True).prompt)
    assert prompt == parse_usage("input=20,cache_write_1h=4")


def test_unknown_usage_field_keeps_the_cache_discount():
    tracked = tracker()
    tracked.add_usage(usage(10, 5, urgency=1.5, nothing=None, **cached(9, gold_tokens=3)))
    assert charged(tracked) == "input=1,cache_read=9,output=5"
    assert tracked.unknown_fields == {"urgency", "gold_tokens"}


@pytest.mark.parametrize("lie", [0, -5, 10**9, "many", True, None])
def test_prompt_and_output_counts_are_validated_separately(lie):
    for reported, meters in (
        (usage(7, lie), "input=7,output=3"),
        (usage(lie, 9), "input=4,output=9"),
    ):
        tracked = tracker()
        for _ in range(3):
            tracked.add_output("word ")
        tracked.add_usage(reported)
        assert charged(tracked) == f"{meters} estimated"


def test_reported_counts_above_the_request_bound_are_accepted():
    tracked = tracker()
    tracked.add_usage(usage(3_000, 9_000))
    assert charged(tracked) == "input=3000,output=9000"


def test_output_after_the_last_report_is_added_to_it():
    tracked = tracker()
    tracked.add_output("a")
    tracked.add_usage(usage(7, 2, **cached(6)))
    tracked.add_output("b")
    assert charged(tracked) == "input=1,cache_read=6,output=3 estimated"
    tracked.add_usage(usage(7, 5))
    assert charged(tracked) == "input=1,cache_read=6,output=5"


def test_long_chunks_count_by_their_bytes():
    tracked = tracker()
    for _ in range(30):
        tracked.add_output("word " * 10)
    assert tracked.output_tokens == 300


# Steps: "o0" is a chunk of choice 0, "f0" its finish, "u5" a usage of 5 output tokens in a chunk
# without choices, and "u5@0" the same in a chunk of choice 0.
@pytest.mark.parametrize(
    ("steps", "output"),
    [
        ("o0 o1 f0 f1 u4", "4"),  # OpenAI
        ("o0 o1 f0 f1 u4 u4", "4"),  # a proxy that repeats the total
        ("o0 o1 f0 f1 u4@1", "4"),  # the total on the last chunk
        ("o0 o1 f0 f1 u900", "900"),  # hidden reasoning
        ("o0 o1 f1 u2 o0 f0 u3", "5"),  # llama.cpp
        ("f0 u1 f1 u1", "2"),  # llama.cpp, with nothing but the end token
        ("o0 o1 f0 u2@0 f1 u2@1", "4"),  # its text completions
        ("o0 o1 f0 u2 o1 o1", "5 estimated"),  # cut off between two choices
        ("o0 o0 o0 o1 o1 o1 f0 f1 u3 u3", "6"),  # each choice's usage after all have finished
        ("o0 u1@0 o1 u1@1 o0 u2@0 o1 u2@1", "4"),  # vLLM, cut off
        ("o0 u1@0 o1 u1@1 f0 u2@0 f1 u2@1 u4", "4"),  # vLLM
        ("f0 u1@0 o1 u1@1 f1 u2@1 u3", "3"),  # vLLM, whose first choice is empty
        ("o0 u1@0 o1 u2@1 o0 u3@0 o1 u4@1", "4 estimated"),  # running totals of all choices
        ("o0 f0 u2", "2"),  # a server that ignores n
    ],
)
def test_usage_is_summed_over_choices_once(steps, output):
    tracked = tracker(choices=2)
    for step in steps.split():
        number, _, choice = step[1:].partition("@")
        if step[0] == "o":
            tracked.add_output("w ", int(number))
        elif step[0] == "f":
            tracked.finish_choice(int(number))
        else:
            tracked.add_usage(usage(7, int(number)), int(choice) if choice else None)
    assert charged(tracked) == f"input=7,output={output}"


def test_each_of_several_prompts_is_charged_once():
    tracked = tracker(choices=4, prompts=2)
    for choice, prompt in ((3, 20), (0, 7), (1, 7), (2, 20)):
        tracked.finish_choice(choice)
        tracked.add_usage(usage(prompt, 1), choice)
    assert charged(tracked) == "input=27,output=4"


@pytest.mark.parametrize(
    ("tokens", "meters"),
    [
        (100, "input=63,cache_write_12h=2,cache_write_1h=30,cache_write_5m=5"),
        (35, "cache_write_12h=2,cache_write_1h=30,cache_write_5m=3"),
    ],
)
def test_an_estimated_prompt_includes_the_cache_writes_of_each_lifetime(tokens, meters):
    tracked, counts = tracker(), {"5m": "5", "1h": "30", "12h": "2"}
    headers = {f"Msh-Usage-Cache-Write-Tokens-{name}": x for name, x in counts.items()}
    tracked.reported_writes = reported_writes(headers)
    assert tracked.prompt_only(tokens).usage == tracked.used(tokens).usage == parse_usage(meters)
    tracked.add_usage(usage(50, 0, **cached(4, cache_write_tokens=37)))
    assert tracked.prompt_only(tokens).usage.input_length == 50
    assert Usage(tracked.uncached_prompt(tokens)).input_length == tokens


def test_a_requested_lifetime_needs_a_price_and_ends_at_its_last_breakpoint():
    def message(size, ttl):
        control = {"cache_control": {"type": "ephemeral", "ttl": ttl}} if ttl else {}
        return {"role": "user", "content": [{"type": "text", "text": "x" * size} | control]}

    parts = (10_000, "1h"), (20_000, "1h"), (40_000, ""), (80_000, "5m"), (1, "")
    given = {"model": "m", "max_tokens": 1, "messages": [message(*each) for each in parts]}
    request = MESSAGES.parse(given, {"m": ROUTE})
    request.priced_meters = {Meter.CACHE_WRITE_5M, Meter.CACHE_WRITE_12H}
    assert [*requested_writes(request)] == [Meter.CACHE_WRITE_5M]
    request.priced_meters = {*Meter}
    hour, minutes = requested_writes(request).values()
    assert 30_000 < hour < 32_000 < request.prompt_bound() <= minutes


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        (usage(200_100, 200_020), "input=200100,output=200020"),
        (usage(200_101, 200_021), "input=7,output=5"),
        (usage(8, 4), "input=8,output=5"),
        (usage(7, 5, **cached(6), **reasoning(3)), "input=1,cache_read=6,output=2,reasoning=3"),
    ],
)
def test_a_later_report_replaces_the_counts_that_it_can(reported, expected):
    tracked = tracker()
    tracked.add_usage(usage(7, 5))
    tracked.add_usage(reported)
    assert (charged(tracked), tracked.is_runaway) == (expected, False)


def test_undelivered_output_counts_only_once_it_is_reported():
    tracked = tracker()
    tracked.add_usage(usage(7, 2))
    tracked.freeze()
    tracked.add_output("a")
    tracked.add_usage(usage(8, 9), prompt_only=True)
    assert charged(tracked) == "input=8,output=2 estimated"
    tracked.add_usage(usage(8, 4))
    assert charged(tracked) == "input=8,output=4"


def test_the_uncounted_output_of_every_choice_is_added():
    tracked = tracker(choices=2)
    for choice in (0, 1):
        tracked.add_output("counted", choice)
        tracked.add_usage(usage(7, 3 - choice), choice)
    for choice, text in ((0, "a"), (1, "b"), (0, "c")):
        tracked.add_output(text, choice)
    assert tracked.uncounted_texts() == ["ac", "b"]
    assert charged(tracked) == "input=7,output=8 estimated"
    assert str(tracked.used(99, 20).usage) == "input=7,output=25"
