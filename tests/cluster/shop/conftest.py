import pytest
from tests.cluster.saved_shop import SavedShop, copy
from tests.cluster.shop_guide import model  # noqa: F401 - a fixture

from tallystick_cluster.commands import shop as command
from tallystick_cluster.shop import restore, run
from tallystick_cluster.shop.backup_process import BackupWriter


@pytest.fixture(scope="module")
def saved_world(tmp_path_factory, model):  # noqa: F811
    return SavedShop(tmp_path_factory.mktemp("losses"), model.url)


@pytest.fixture
def world(saved_world):
    copy(saved_world.root / "saved", saved_world.host.home)
    saved_world.balances.clear()
    return saved_world


@pytest.fixture
def _without_nodes(monkeypatch):
    """Makes a start end after its checks, and a restore leave the nodes alone."""

    def note_loss(job):
        job._lacks_calls |= not (job._shop.directory / "node-1/db").exists()

    monkeypatch.setattr(command, "run", lambda shop, options, _: run.check(shop, options))
    monkeypatch.setattr(restore._Restore, "_restore_nodes", note_loss)


@pytest.fixture
def _without_ledger(monkeypatch):
    monkeypatch.setattr(BackupWriter, "_copy_ledger", lambda _: None)
    monkeypatch.setattr(BackupWriter, "_compare_ledger", lambda *_: None)
