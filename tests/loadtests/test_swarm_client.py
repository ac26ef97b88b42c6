"""Locust's users keep retrying while one of them looks for the ledger's present nodes."""

from types import SimpleNamespace

import grpc
import pytest

from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.swarm import client

pytestmark = pytest.mark.thorough

OLD = TargetCluster(("127.0.0.1:1",), b"", b"")


class UnavailableError(grpc.RpcError):
    def code(self):
        return grpc.StatusCode.UNAVAILABLE


class StillRetryingError(Exception):
    pass


def test_a_slow_refresh_uses_up_no_users_patience(monkeypatch):
    now_s, refresh_ends_s = 0.0, None

    def refuse(_message, **_options):
        raise UnavailableError

    def sleep(seconds):
        nonlocal now_s
        now_s += seconds
        if refresh_ends_s is not None and now_s > refresh_ends_s:
            raise StillRetryingError

    def refresh(_address):
        nonlocal refresh_ends_s
        refresh_ends_s = now_s + 3 * client.PATIENCE_S
        with pytest.raises(StillRetryingError):
            shared.submit(b"another user's")
        refresh_ends_s = None
        return OLD

    monkeypatch.setattr(client, "time", SimpleNamespace(perf_counter=lambda: now_s))
    monkeypatch.setattr(client.SwarmClient, "_stub_for", lambda *_: refuse)
    shared = client.SwarmClient(OLD, sleep, refresh)
    with pytest.raises(client.NoAnswerError):
        shared.submit(b"the refreshing user's")
    assert now_s > 4 * client.PATIENCE_S
