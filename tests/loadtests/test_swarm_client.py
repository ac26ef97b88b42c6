"""Locust's users keep retrying while their client looks for the ledger's present nodes."""

from types import SimpleNamespace

import gevent
import grpc
import pytest

from tallystick.results import OUTCOME
from tallystick_ledger.codes import Code
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.swarm import client
from tallystick_proto.transport import wire

pytestmark = pytest.mark.thorough

OLD = TargetCluster(("127.0.0.1:1",), b"", b"")
REFRESH_S = 3 * client.PATIENCE_S


class UnavailableError(grpc.RpcError):
    def code(self):
        return grpc.StatusCode.UNAVAILABLE


class Outage:
    """A node that is down until `ends_s`, and a slow refresh, in virtual time."""

    def __init__(self):
        self.now_s, self.ends_s, self.refreshes = 0.0, float("inf"), []

    def submit(self, _message, **_options):
        if self.now_s < self.ends_s:
            raise UnavailableError
        return wire.SubmitResponse(Code.OK.to_bytes(2, "little").ljust(OUTCOME.size, b"\0"))

    def sleep(self, seconds):
        self.now_s += seconds
        gevent.sleep(0)

    def refresh(self, _address):
        self.refreshes.append("running")
        try:
            while self.now_s < REFRESH_S:
                if gevent.getcurrent().parent is None:  # on the user's own time
                    self.now_s += 1
                gevent.sleep(0)
        finally:
            self.refreshes[-1] = "ended"
        return OLD


@pytest.fixture
def outage(monkeypatch):
    outage = Outage()
    monkeypatch.setattr(client, "time", SimpleNamespace(perf_counter=lambda: outage.now_s))
    monkeypatch.setattr(client, "gevent", SimpleNamespace(sleep=outage.sleep, pool=gevent.pool))
    monkeypatch.setattr(client.SwarmClient, "_stub_for", lambda *_: outage.submit)
    return outage


def test_a_slow_refresh_uses_up_no_users_patience(outage):
    shared = client.SwarmClient(OLD, outage.refresh)
    with pytest.raises(client.NoAnswerError):
        shared.submit(b"envelope")
    shared.close()
    assert outage.now_s > REFRESH_S + client.PATIENCE_S


def test_no_payment_waits_for_a_refresh_and_closing_ends_it(outage):
    outage.ends_s, shared = 1, client.SwarmClient(OLD, outage.refresh)
    shared.submit(b"envelope")
    assert outage.now_s < 2
    assert outage.refreshes == ["running"]
    shared.close()
    assert outage.refreshes == ["ended"]
