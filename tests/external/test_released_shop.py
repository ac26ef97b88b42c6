"""A shop that release 0.5.0 wrote knows its payment, and takes new credits and debits."""

import tarfile

import pytest
from tests.campaign.operator_actions import CommandError, run
from tests.external import data

pytestmark = pytest.mark.cluster


def test_the_shop_credits_and_debits_once(tmp_path, monkeypatch):
    with tarfile.open(data.path("released/0825e9d0/shop.tar.xz")) as archive:
        archive.extractall(tmp_path)
    monkeypatch.chdir(tmp_path / "shop")
    credit = "top-up", "credit", "acme-gmbh", "5 USD", "--id"
    try:
        run("cluster", "up", "--dir", ".")
        assert not run(*credit, "1")["is_new"]
        with pytest.raises(CommandError, match="held for review"):
            run(*credit, "1", "--source", "stripe")
        for _ in range(2):
            run(*credit, "2")
            run("gateway", "customer", "debit", "acme-gmbh", "--id", "1", "--amount", "2 USD")
        assert run("top-up", "retry", "--verify")["lost"] == 0
        assert run("gateway", "customer", "show", "acme-gmbh")["available"] == "7.99895"
    finally:
        run("cluster", "down", "--dir", ".")
