"""A hub's bounds take nothing from honest providers, by recordings of real model APIs."""

import pytest
from tests.external import data

from tallystick_gateway.apis import CHAT
from tallystick_gateway.settings import JoinedLimits, Route
from tallystick_gateway.upstreams.estimates import new_tracker

FILES = sorted(data.path("data/streams").glob("*.chunks.txt"))
ROUTE = Route(upstream="http://127.0.0.1:1/v1", max_output=4_096)


def usage_of(file, route):
    given = {"model": "m", "messages": [{"role": "user", "content": "Hello!"}]}
    request = CHAT.parse(given, {"m": route})
    tracker = new_tracker(request)
    reader = CHAT.reader(request, tracker)
    for line in filter(None, file.read_bytes().splitlines()):
        reader.read_event(line)
    return tracker.used()


def test_the_recordings_are_there():
    assert len(FILES) == 12


@pytest.mark.parametrize("file", FILES, ids=lambda each: each.name)
def test_a_joined_provider_is_paid_like_the_hubs_own_server(file):
    joined = ROUTE.with_limits(JoinedLimits(32_768), {"hidden_reasoning": True})
    assert usage_of(file, joined) == usage_of(file, ROUTE)
    assert not usage_of(file, joined).is_estimate
