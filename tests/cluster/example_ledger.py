"""The ledger against which the manual's example programs run."""

import pytest
from tests.distance.ledgers import run

from tallystick_cluster import manage
from tallystick_cluster.layout import ClusterLayout


@pytest.fixture
def layout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run("cluster", "up")
    layout = ClusterLayout.open(tmp_path / "tallystick-cluster")
    try:
        for line in (
            "principal new alice shop",
            "unit new USD --issuer alice",
            "account open alice shop --unit USD",
            "account open shop --unit USD --name shop.spare",
            "issue alice.usd 1000 USD -k alice",
            "key add auditor --scope audit",
        ):
            run(*line.split())
        yield layout
    finally:
        manage.stop_nodes(layout)
