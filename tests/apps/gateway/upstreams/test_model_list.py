"""Reads a server's list of models."""

from tests.apps.gateway.billing_vendors import OpenAi
from tests.apps.gateway.fake_vendor import KEY, running_vendor

from tallystick_gateway import Route
from tallystick_gateway.upstreams.server_check import read_status


async def test_a_list_of_seven_megabytes_is_read():
    entries = [{"id": f"m{number}", "description": "word " * 700} for number in range(2_000)]
    with running_vendor(OpenAi, lists={"models": {"data": entries}}) as vendor:
        route = Route(upstream=vendor.url, max_output=0).with_secret(KEY, {})
        assert len((await read_status(route, 60)).models) == 2_000
