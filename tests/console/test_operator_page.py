"""The operator's page of a real gateway, while nodes stop."""

import time
from dataclasses import astuple

import httpx
import pytest
from tests.console.test_audit import text_of
from tests.gateway.processes import gateway, ledger, sell

from tallystick_cluster.layout import free_addresses
from tallystick_cluster.manage import stop_nodes
from tallystick_gateway import ApiKeys, live_status
from tallystick_gateway.logins import Login, Logins, Role

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def wait_for(browser, *wanted):
    deadline = time.monotonic() + 60
    while not all(each in (text := text_of(browser, "/health")) for each in wanted):
        assert time.monotonic() < deadline, text
        time.sleep(0.2)
    return text


def test_the_page_shows_what_is_down_and_what_was_not_charged(tmp_path):
    with ledger(tmp_path, 3) as layout:
        upstream = f"http://{free_addresses(1)[0]}/v1"  # where nothing listens
        sell(tmp_path, upstream)
        with (tmp_path / "gateway" / "gateway.toml").open("a") as file:
            file.write("\n[console]\n")
        database = ApiKeys(tmp_path / "gateway").database
        call = live_status.Uncharged(86_400, "ab" * 16, "cd" * 16, 25 * 10**7, "<i>m", "too late")
        live_status._write_uncharged(database, {live_status._UNCHARGED + "1": astuple(call)})
        with gateway(tmp_path) as (_, url):
            origin = url.removesuffix("/v1")
            link = Logins(database).create_link(origin, Login(Role.OPERATOR))
            options = {"base_url": f"{origin}/console", "headers": {"origin": origin}}
            with httpx.Client(**options, timeout=60) as browser:
                browser.post("/login", data={"secret": link})
                text = wait_for(browser, "taking part 3 / 3", f"{upstream} Unreachable", "#0 Ready")
                assert f"<i>m {call.hold} too late 0.25 USD" in text
                assert "tallystick status --check" in text
                assert "Free disk" not in text
                stop_nodes(layout, [3])
                wait_for(browser, "taking part 2 / 3", "Node 3 does not take part")
                stop_nodes(layout)
                wait_for(browser, "No node responds", "too late", upstream)
