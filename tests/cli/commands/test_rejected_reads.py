"""A read that the nodes reject as malformed fails a command, instead of shortening its answer."""

import grpc
import pytest
from tests.cli.commands.command_line import cluster, market, run
from tests.client.sim_cluster import rpc_error

from tallystick.transport import nodes

__all__ = ["cluster", "market", "run"]  # fixtures


def reject(monkeypatch, rejected):
    call = nodes.Node.call

    async def rejecting(node, method, *more):
        if method is rejected:
            raise rpc_error(grpc.StatusCode.INVALID_ARGUMENT, "malformed")
        return await call(node, method, *more)

    monkeypatch.setattr(nodes.Node, "call", rejecting)


@pytest.mark.usefixtures("market")
def test_a_bill_is_not_limited_to_the_accounts_in_the_address_book(run, monkeypatch):
    assert run("bill", "-k", "bob").exit_code == 0
    reject(monkeypatch, nodes.GET_ROWS)
    ran = run("bill", "-k", "bob")
    assert (ran.exit_code != 0, "INVALID_ARGUMENT" in ran.err) == (True, True), ran


@pytest.mark.usefixtures("market")
def test_status_reports_that_expiries_could_not_be_checked(run, monkeypatch):
    assert not run("status", "--check", "--json").json["problems"]
    reject(monkeypatch, nodes.GET_ROWS)
    (problem,) = run("status", "--check", "--json").json["problems"]
    assert "INVALID_ARGUMENT" in problem
