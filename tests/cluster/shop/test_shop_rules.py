"""A shop upgrades its rules as docs/operations/upgrade.md says, and can then still be restored."""

import json
import shutil

import pytest
from tests.apps.console.conftest import eventually
from tests.cluster.shop_guide import Guide, Host
from tests.manual import FENCE, section

from tallystick_ledger.rules import DEFAULT, NEWEST

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(900)]

PAGE = "operations/upgrade.md"


def test_a_shop_sells_and_is_restored_after_an_upgrade(tmp_path, model):
    assert f"A new ledger has rules version {DEFAULT}" in section(
        PAGE, "Which rules version you need"
    )
    show, upgrade, _ = (
        line.removeprefix("tallystick ").partition("#")[0]
        for line in FENCE.search(section(PAGE, "Upgrade the rules"))[2].splitlines()
    )
    first, second = Host(tmp_path / "first"), Host(tmp_path / "second")
    guide = Guide(tmp_path, model.url, str(tmp_path / "backup"))

    def version(host):
        return json.loads(host.succeed(f"{show} --json"))["version"]

    with guide.open(first):
        shutil.copytree(tmp_path / "safe/keys", first.shop / "keys")
        assert version(first) == DEFAULT
        first.succeed(upgrade)
        first.succeed("unit ceiling 20000 USD")
        code, said = first.attempt("issue gateway.USD 20000 USD -k treasury", first.shop)
        assert (code != 0, "ceiling" in said) == (True, True), said
        eventually(lambda: guide.cost(first))
        guide.lose_under_load(first, second)
    with guide.restore(second):
        assert version(second) == NEWEST
