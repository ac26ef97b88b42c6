"""The shop's guide on separate hosts, with its backup in a real S3 server."""

import json
import os
import shutil
from contextlib import ExitStack
from functools import partial
from urllib.parse import urlsplit

import pytest
from tests.apps.console.browsing import Visitor
from tests.apps.console.conftest import eventually
from tests.apps.gateway.processes import TALLYSTICK
from tests.cluster.shop_guide import Guide, Host, model_server
from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network
from tests.operations.s3_server import BUCKET, s3_server

from tallystick_node.consensus.stale_replica import may_vote_again

pytestmark = [pytest.mark.operations, pytest.mark.extended]


def publish(network, url):
    """Returns the URL at which all hosts reach a server on the router's loopback."""
    network.addresses[ROUTER] = "127.0.0.1"
    network.publish(ROUTER_ADDRESS, urlsplit(url).port, [ROUTER], urlsplit(url).port)
    return url.replace("127.0.0.1", ROUTER_ADDRESS)


def add_node(guide, network, seller, host):
    shutil.copy(seller.shop / "genesis.bin", host.home)
    raft_id = json.loads(seller.succeed("provider list --json"))["next_raft_id"]
    request = guide.line("node request").replace("--raft-id 2", f"--raft-id {raft_id}")
    request = request.replace("node2.example.org", network.addresses[host.home.name])
    joined = json.loads(host.succeed(f"{request} --json"))
    shutil.copy(host.home / "node/request.json", seller.shop)
    admit = guide.line("node admit").replace("FINGERPRINT", joined["fingerprint"])
    approved = json.loads(seller.succeed(f"{admit} --json"))
    shutil.copy(seller.shop / "request.json", host.home)
    host.succeed(guide.line("node install").replace("FINGERPRINT", approved["fingerprint"]))
    words = guide.line("node run").split()
    network.start(host.home.name, "env", "-C", host.home, TALLYSTICK, *words)

    def voters():
        return json.loads(seller.succeed("status --json"))["quorum"]["voters"]

    eventually(lambda: joined["raft_id"] in voters())


@pytest.mark.timeout(900)
def test_a_shop_is_restored_from_s3_grows_and_outlives_its_machine(tmp_path):
    with Network(tmp_path) as network, ExitStack() as stack:
        network.add_router()
        names = ("first", "second", "two", "three", "last")
        addresses = {name: network.add_host(name) for name in names}
        first, second, two, three, last = (
            Host(tmp_path / name, partial(network.inside, name)) for name in names
        )
        (tmp_path / "s3").mkdir()
        with network.inside(ROUTER):
            stack.enter_context(s3_server(tmp_path / "s3"))
            model = stack.enter_context(model_server())
        # `s3_server` resets the variable. Only the hosts use it.
        os.environ["AWS_ENDPOINT_URL"] = publish(network, os.environ["AWS_ENDPOINT_URL"])
        guide = Guide(tmp_path, publish(network, model.url), f"s3://{BUCKET}/shop")
        with guide.open(first):
            guide.lose_under_load(first, second)
        with guide.restore(second):
            guide.check_that_the_original_does_not_sell(first)

        reachable = guide.line("shop --host").replace("shop.example.org", addresses["second"])
        with guide.start(second, reachable) as (_, link):
            guide.take_provider(second, Visitor(guide.origin, link), two)
            for host in (two, three):
                add_node(guide, network, second, host)
            second.lose_first_of_three_nodes()
            eventually(lambda: guide.cost(second))
        with guide.start(second, reachable):
            eventually(lambda: guide.cost(second))
            guide.lose_under_load(second, last)

        restore = f"{guide.line('shop --restore')} --yes --host {addresses['last']}"
        with guide.start(last, restore) as (said, _):
            assert "Nodes [2, 3] still run the ledger" in said
            eventually(lambda: guide.cost(last))
            eventually(lambda: may_vote_again(last.shop / "node-1"))
            assert json.loads(last.succeed("status --json"))["quorum"]["active"] == [1, 2, 3]
            assert "lab" in last.succeed("gateway providers")
