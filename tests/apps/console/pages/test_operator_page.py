"""The operator's page of a real gateway, while nodes stop."""

import time

import httpx
import pytest
from tests.apps.console.browsing import text_of
from tests.apps.gateway.processes import gateway, ledger, sell

from tallystick import Client, Scope, SigningKey
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_console.web.text import templates
from tallystick_gateway import ApiKeys
from tallystick_gateway.monitoring.node_check import read_nodes
from tallystick_gateway.store import uncharged_calls
from tallystick_gateway.store.logins import Login, Logins, Role

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def wait_for(browser, *wanted):
    deadline = time.monotonic() + 60
    while not all(each in (text := text_of(browser, "/health")) for each in wanted):
        assert time.monotonic() < deadline, text
        time.sleep(0.2)
    return text


@pytest.mark.extended
def test_operator_page_shows_outages_and_uncharged_calls(tmp_path):
    with ledger(tmp_path, 3) as layout:
        upstream = f"http://{free_addresses(1)[0]}/v1"  # where nothing listens
        sell(tmp_path, upstream)
        with (tmp_path / "gateway" / "gateway.toml").open("a") as file:
            file.write(f"\n[console]\nnode_metrics = {[x.metrics for x in layout.nodes]}\n")
        database = ApiKeys(tmp_path / "gateway").database
        call = uncharged_calls.UnchargedCall(
            86_400, "ab" * 16, "cd" * 16, 25 * 10**7, "<i>m", "too late"
        )
        uncharged_calls.add(database, [call])
        with gateway(tmp_path) as (_, url):
            origin = url.removesuffix("/v1")
            link = Logins(database).create_link(origin, Login(Role.OPERATOR))
            options = {"base_url": f"{origin}/console", "headers": {"origin": origin}}
            with httpx.Client(**options, timeout=60) as browser:
                browser.post("/login", data={"secret": link})
                text = wait_for(browser, "taking part 3 / 3", f"{upstream} Unreachable", "#0 Ready")
                assert f"<i>m {call.hold} too late 0.25 USD" in text
                assert "tallystick backup" in text
                assert wait_for(browser, "days left").count("days left") == 3
                stop_nodes(layout, [3])
                wait_for(browser, "taking part 2 / 3", "cluster start --node 3")
                wait_for(browser, f"{layout.nodes[2].metrics} Unreachable")
                stop_nodes(layout)
                wait_for(browser, "No node responds", "too late", upstream)


def test_a_waiting_proposal_is_listed_for_an_operator_key(tmp_path):
    second = SigningKey(b"\2" * 32).public_key
    layout = make_cluster(tmp_path, 1, GenesisParameters(operators=(second,), operator_quorum=2))
    try:
        start_all(layout, 60)
        with Client.from_profile(tmp_path) as client:
            client.keys.add(SigningKey(b"\3" * 32), Scope.AUDIT)
            nodes = read_nodes(client)
    finally:
        stop_nodes(layout)
    macros = templates("en").get_template("operator_macros.html").make_module({"when": str})
    assert nodes.proposals[0].name in macros.nodes(nodes)
