"""A new shop has the newest rules, so it can set a ceiling at once, and keeps them in a restore."""

import json
import shutil

import pytest
from tests.apps.console.conftest import eventually
from tests.cluster.shop_guide import Guide, Host

from tallystick_ledger.rules import NEWEST

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(900)]


def test_a_shop_sets_a_ceiling_sells_and_is_restored(tmp_path, model):
    first, second = Host(tmp_path / "first"), Host(tmp_path / "second")
    guide = Guide(tmp_path, model.url, str(tmp_path / "backup"))
    with guide.open(first):
        shutil.copytree(tmp_path / "safe/keys", first.shop / "keys")
        first.succeed("unit ceiling 20000 USD")
        code, said = first.attempt("issue gateway.USD 20000 USD -k treasury", first.shop)
        assert (code != 0, "ceiling" in said) == (True, True), said
        eventually(lambda: guide.cost(first))
        guide.lose_under_load(first, second)
    with guide.restore(second):
        assert json.loads(second.succeed("rules show --json"))["version"] == NEWEST
