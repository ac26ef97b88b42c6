"""A node's readiness and backup age cannot be stuck by a watcher or a clock."""

import asyncio
import hashlib
from pathlib import Path
from unittest.mock import AsyncMock, Mock

from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from tallystick_node.clients.health import Health, LastBackup
from tallystick_node.clients.health_service import READINESS_SERVICE, HealthService


async def test_a_watcher_that_does_not_read_blocks_no_check(monkeypatch) -> None:
    monkeypatch.setattr("tallystick_node.clients.health.seconds_left", lambda _: 1)
    health = Health(
        Mock(raft_id=1),
        Mock(read_index=AsyncMock()),
        Mock(wait_for_index=AsyncMock()),
        Mock(),
        last_backup=Mock(),
        membership=lambda: Mock(voters={1}),
        metrics=Mock(),
    )
    service = HealthService(health, list)
    request, stuck = HealthCheckRequest(service=READINESS_SERVICE), asyncio.Event()
    watcher = asyncio.create_task(service.watch(request, Mock(write=lambda _: stuck.wait())))
    await asyncio.sleep(0.01)
    response = await asyncio.wait_for(service.check(request, Mock()), 30)
    watcher.cancel()
    health.stop()
    assert response.status == HealthCheckResponse.SERVING


async def test_backup_time_reported_under_wrong_clock_is_discarded(tmp_path: Path) -> None:
    clock = Mock(return_value=900_000 * 10**9)
    last = LastBackup(tmp_path, clock)
    await last.record()
    assert (last.at_s, last.age_s) == (900_000, 0)
    clock.return_value = 100_000 * 10**9
    assert (last.at_s, last.age_s) == (0, None)


async def test_a_backup_is_judged_by_what_was_recorded_with_it(tmp_path: Path) -> None:
    def restarted(*powers: bytes) -> LastBackup:
        return LastBackup(tmp_path, lambda: 10**9, lambda: powers)

    as_in_0_8 = f"1 {hashlib.sha256(b'providers').hexdigest()}\n"
    (tmp_path / "LAST_BACKUP").write_text(as_in_0_8)
    assert restarted(b"others", b"issuer").is_outdated
    assert not restarted(b"providers", b"heir").is_outdated
    await restarted(b"providers", b"issuer").record()
    assert restarted(b"providers", b"heir").is_outdated
    assert not restarted(b"providers", b"issuer").is_outdated
