"""Top-ups on a ledger that has deleted old log and cannot reach its archive."""

import asyncio
import time
from contextlib import closing
from dataclasses import replace

import pytest
from tests.apps.gateway import processes
from tests.apps.gateway.top_up.conftest import TopUpShop
from tests.cluster.archiving import AUDITOR, DAY_S, publish, wait_for
from tests.cluster.nodes import Nodes
from tests.earlier_clock import earlier_clock

from tallystick import ArchiveUnavailable, Scope
from tallystick_admin.backup.archive.files import Backup
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_gateway.problems.errors import CreditPending
from tallystick_gateway.store import maintenance
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import RETURN
from tallystick_gateway.top_up import float_account
from tallystick_ledger.genesis import Genesis

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def behind_ns():
    with earlier_clock(160 * DAY_S) as behind:
        yield behind


@pytest.fixture
def layout(behind_ns, tmp_path, monkeypatch):  # noqa: ARG001 - orders the fixtures
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__URL", str(tmp_path / "archive"))
    monkeypatch.setenv("TALLYSTICK_ARCHIVE__POLL_S", "0.2")
    monkeypatch.setenv("TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK", "true")
    with processes.ledger(tmp_path / "ledger", 1) as running:
        yield running


@pytest.fixture
def home(layout, tmp_path):  # noqa: ARG001 - orders the fixtures
    return tmp_path / "ledger"


async def test_only_a_check_that_needs_old_history_waits(
    shop: TopUpShop, layout, behind_ns, tmp_path, monkeypatch
):
    def delete_old_log_and_hide_the_archive():
        nodes = Nodes(layout)
        publish(nodes, Backup.create(tmp_path / "archive", Genesis.decode(layout.genesis)), 1)
        wait_for(nodes, "first_local_sequence", old.sequence + 1, 1)
        stop_nodes(layout)
        (tmp_path / "archive").rename(tmp_path / "hidden")
        start_all(layout, 60)

    def restored(name: str) -> closing[Database]:
        database = Database(tmp_path / f"from-{name}", now_ns=time.time_ns)
        maintenance.restore(database, tmp_path / name)
        return closing(database)

    shop.database.now_ns = time.time_ns
    team = await shop.team("acme", 100)
    maintenance.back_up(shop.database, tmp_path / "old")
    old = await shop.top_ups.credit("bank", "old", team.id, 1)
    await shop.client.keys.add(AUDITOR, Scope.AUDIT)
    for days in (1, 101, 1, 1, 1):
        behind_ns[0] -= days * DAY_S * 10**9
        await shop.account()
    await asyncio.to_thread(delete_old_log_and_hide_the_archive)
    monkeypatch.setattr(float_account, "HISTORY_DEADLINE_S", 2)

    with pytest.raises(ArchiveUnavailable):
        await shop.top_ups.verify()
    await shop.top_ups.credit("bank", "new", team.id, 2)
    assert (await shop.top_ups.credit("bank", "old", team.id, 1)).sequence == old.sequence
    await shop.customers.withdraw(team, RETURN, "1", 100)
    maintenance.back_up(shop.database, tmp_path / "recent")
    later = await shop.top_ups.credit("bank", "later", team.id, 4)
    with restored("recent") as database:
        await replace(shop, database=database).top_ups.credit("bank", "last", team.id, 8)
    with restored("old") as database:
        top_ups = replace(shop, database=database).top_ups
        assert (await top_ups.credit("bank", "later", team.id, 4)).sequence == later.sequence
        with pytest.raises(CreditPending, match=r"against duplicates .* archive is unreachable"):
            await top_ups.credit("bank", "old", team.id, 1)
        with monkeypatch.context() as patched:
            patched.setattr(shop.gateway_client._connection, "read_deadline_s", 2)
            with pytest.raises(CreditPending, match=r"not recorded: .* archive is unreachable"):
                await replace(shop, database=database).customers.withdraw(team, RETURN, "2")
        (tmp_path / "hidden").rename(tmp_path / "archive")
        monkeypatch.setattr(float_account, "HISTORY_DEADLINE_S", 14)
        assert await top_ups.retry_pending() == 1
    assert (await shop.customers.account(team)).available == 15
