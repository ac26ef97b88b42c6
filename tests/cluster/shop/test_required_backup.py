"""A shop that is public, or takes card payments, starts only with a backup."""

import shutil

import pytest

from tallystick import InvalidArgument
from tallystick_cluster.shop import backup
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway import Settings

LINK = {"id": "plink_1", "url": "https://buy.stripe.test/a", "label": "20 USD"}
TOP_UP = {"account": "0" * 32}


def settings_with(directory, **given):
    return Settings(directory=directory, account="", unit="USD", commission="0", **given)


@pytest.mark.parametrize(
    "given",
    [
        {"listen": "0.0.0.0:8080"},
        {"listen": "[::]:8080"},
        {"listen": "shop.example.org:8080"},
        {"console": {"url": "https://shop.example.org"}},
        {"console": {}, "top_up": TOP_UP | {"stripe": {"currency": "usd", "links": [LINK]}}},
    ],
)
def test_a_public_shop_needs_a_backup_but_not_a_reachable_one(tmp_path, given):
    shop, settings = Shop(tmp_path), settings_with(tmp_path, **given)
    with pytest.raises(InvalidArgument) as caught:
        backup.require_if_public(shop, settings, "")
    assert "--backup" in caught.value.advice
    backup.require_if_public(shop, settings, "/backup")
    shop.save_backup_keys(bytes(32), bytes(32))
    shop.save_state(backup=str(tmp_path / "unmounted"))
    backup.require_if_public(shop, settings, "")


@pytest.mark.parametrize(
    "given",
    [
        {"top_up": TOP_UP},
        {"listen": "[::1]:8080"},
        {"listen": "localhost:8080"},
        {"console": {"url": "http://localhost:9000"}},
    ],
)
def test_a_local_shop_needs_none(tmp_path, given):
    backup.require_if_public(Shop(tmp_path), settings_with(tmp_path, **given), "")


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_refused_start_changes_nothing_and_its_advice_works(world, model):
    url = "--url https://shop.example.org"
    code, said = world.start(f"shop {model.url} --price input=1,output=1 --dir new {url}", None)
    assert (code, "--backup" in said, (world.host.home / "new").exists()) == (1, True, False), said

    world.shop.save_state(backup="")
    path = world.shop.gateway / "gateway.toml"
    local = path.read_text()
    assert (world.start(f"shop {url}", None)[0], path.read_text()) == (1, local)

    path.write_text(local.replace("127.0.0.1:0", "0.0.0.0:0"))
    offline = world.shop.offline_folder.rename(world.host.home / "offline")
    code, said = world.start("shop", None)
    assert (code, "offline folder" in said, "--restore" in said) == (1, True, False), said
    offline.rename(world.shop.offline_folder)
    path.write_text(local)
    assert world.start(f"shop {url} --backup second", lambda _: None)[0] == 0
    shutil.rmtree(world.host.home / "second")
    assert world.start("shop", lambda _: None)[0] == 0


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.parametrize("has_backup", [True, False])
def test_a_lost_node_names_the_restore(world, has_backup):
    if not has_backup:
        world.shop.save_state(backup="")
    shutil.rmtree(world.host.shop / "node-1")
    code, said = world.start("shop", lambda _: None)
    assert (bool(code), "node-1 is missing" in said, "--restore" in said) == (True,) * 3, said
