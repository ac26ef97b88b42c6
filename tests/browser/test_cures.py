"""An operator follows each cure on the page Health word for word, and sees the problem end."""

import shlex
import time

import pytest
from tests.apps.gateway.processes import gateway, ledger, sell
from tests.browser.tour import check_layout, chromium, log_in
from tests.cluster.shop_guide import PRICE, invoke, model, running_shop

from tallystick_cluster.layout import ClusterLayout, free_addresses
from tallystick_cluster.manage import stop_nodes

pytestmark = [pytest.mark.browser, pytest.mark.timeout(900), pytest.mark.extended]
__all__ = ["model"]  # a fixture


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


def succeed(directory, *words):
    code, said = invoke(directory, *words)
    assert code == 0, said
    return said


def open_health(browser, directory, *words):
    said = succeed(directory, "console", "link", "operator", *words)
    return log_in(browser, next(each for each in said.split() if "/link#" in each))


def wait_for(page, text, *, is_listed=True):
    """Reloads Health until it lists a problem, or until it lists the problem no more."""
    problem, deadline = page.locator(".problems li", has_text=text), time.monotonic() + 150
    while True:
        page.goto(page.url)
        page.get_by_role("heading", name="Nodes", exact=True).wait_for()  # it may reload by itself
        if problem.count() == is_listed:
            return problem
        assert time.monotonic() < deadline, page.inner_text("main")
        time.sleep(1)


def command_of(problem):
    program, *words = shlex.split(problem.locator("pre").inner_text())
    assert program == "tallystick"
    return words


def lose_node(shop, aside):
    layout = ClusterLayout.open(shop)
    stop_nodes(layout)
    layout.node_directory(1).rename(aside)


def test_a_shop_gets_its_only_node_back(browser, model, tmp_path):
    shop, aside, (address,) = tmp_path / "shop", tmp_path / "aside", free_addresses(1)
    with running_shop(tmp_path, model.url, *PRICE, "--listen", address):
        health = open_health(browser, shop)
        lose_node(shop, aside)
        problem = wait_for(health, "Node 1 is down: its folder is missing")
        assert f"put {shop / 'node-1'} back" in problem.inner_text()
        aside.rename(shop / "node-1")
        wait_for(health, "Node 1 is down", is_listed=False)
        words = command_of(wait_for(health, "has no backup"))
    words[words.index("DIRECTORY_OR_S3")] = str(tmp_path / "backup")
    with running_shop(tmp_path, *words[1:]):
        wait_for(health, "has no backup", is_listed=False)
        wait_for(health, "own file system")
        lose_node(shop, aside)
        words = command_of(wait_for(health, "Node 1 is down"))
        assert not health.get_by_text("node recover").count()
        check_layout(health, "health-shop")
    assert "add --yes" in invoke(tmp_path, *words)[1]
    with running_shop(tmp_path, *words[1:], "--yes"):
        health = open_health(browser, shop)
        wait_for(health, "The shop was restored")
        wait_for(health, "Node 1 is down", is_listed=False)


def test_a_hub_gets_a_node_back_and_a_backup(browser, model, tmp_path):
    with ledger(tmp_path, 3) as layout:
        sell(tmp_path, model.url)
        (address,) = free_addresses(1)
        settings = tmp_path / "gateway/gateway.toml"
        console = f"[console]\nnode_metrics = {[each.metrics for each in layout.nodes]}\n"
        settings.write_text(settings.read_text().replace("127.0.0.1:0", address) + console)
        with gateway(tmp_path):
            health = open_health(browser, tmp_path)
            succeed(tmp_path, "cluster", "kill", "--node", "1")
            words = command_of(wait_for(health, "Node 1 does not respond"))
            check_layout(health, "health-hub")
            while "Node 1 does not respond" not in succeed(tmp_path, "gateway", "status"):
                time.sleep(1)
            succeed(tmp_path, *words)
            wait_for(health, "Node 1 does not respond", is_listed=False)

            succeed(tmp_path, "key", "add", "auditor", "--scope", "audit")
            given = {"DIRECTORY_OR_S3": str(tmp_path / "backup"), "AUDIT_KEY": "auditor"}
            words = command_of(wait_for(health, "has had no backup"))
            succeed(tmp_path, *(given.get(each, each) for each in words))
            wait_for(health, "has had no backup", is_listed=False)
            assert health.get_by_text("The checks have found no problem.").count()
            succeed(tmp_path, "gateway", "status", "--check")
