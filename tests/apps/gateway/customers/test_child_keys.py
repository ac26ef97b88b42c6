"""Keys that a customer creates never have more rights than their parent."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import pytest
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.hub.real_hub import eventually
from tests.apps.gateway.prepared_database import copy_empty_database

from tallystick import AccountId, InvalidArgument, PrincipalId, Signer, SigningKey
from tallystick_gateway import ApiKeys, Gateway, Payer, Restrictions, limits
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken, NotFound
from tallystick_gateway.store import members

_OWNER = PrincipalId(b"p" * 16)
_PAYER = Payer(AccountId(b"a" * 16), _OWNER, Signer(SigningKey(b"s" * 32), _OWNER))


@pytest.fixture
def keys(tmp_path):
    copy_empty_database(tmp_path)
    keys = ApiKeys(tmp_path)
    keys.make("ann", _PAYER, Restrictions(models=("m",), rate_limit=5), discount=100)
    return keys


def _child(keys, label="laptop"):
    secret = keys.make_child(keys.get("ann"), label)
    return keys.get(keys.payer(secret)[0])


def test_child_pays_like_its_parent_and_follows_its_changes(keys):
    stale = keys.get("ann")
    keys.restrict("ann", Restrictions(regions=("eu",)))
    name, payer = keys.payer(keys.make_child(stale, " 我的\u3000电脑 "))
    child = keys.get(name)
    assert (child.label, child.parent, child.regions) == ("我的 电脑", stale.tag, ("eu",))
    assert payer.signer.public_key == _PAYER.signer.public_key
    assert payer.tag.hex() == child.tag != stale.tag

    keys.restrict("ann", Restrictions(models=("n",), providers=("x",), expires_at=2**32))
    keys.set_discount("ann", 0)
    own = {
        x: getattr(child, x) for x in ("id", "name", "hash", "tag", "made_at", "parent", "label")
    }
    assert keys.children(stale) == [replace(keys.get("ann"), **own)]


def test_child_cannot_be_widened_or_copied_or_have_children(keys):
    child = _child(keys)
    for change in (
        lambda: keys.restrict(child.name, Restrictions(models=())),
        lambda: keys.set_discount(child.name, 5_000),
        lambda: keys.make_copy("copy", child.name, Restrictions()),
        lambda: keys.make_child(replace(child, parent=""), "grandchild"),
    ):
        with pytest.raises((ConfigurationError, InvalidArgument), match="child key"):
            change()
    assert keys.all() == [keys.get("ann"), child]


def test_child_key_labels_and_counts_are_limited(keys, monkeypatch):
    monkeypatch.setattr(limits, "MAX_CHILD_KEYS", 2)
    monkeypatch.setattr(limits, "MAX_CHILD_KEYS_EVER", 3)
    for label in ("", " ", "x" * 65, "a\0b", "\ud800"):
        with pytest.raises(InvalidArgument, match="Invalid label"):
            _child(keys, label)
    first = _child(keys, "a")
    with pytest.raises(NameTaken):
        _child(keys, "a")
    second = _child(keys, "b" * 64)
    with pytest.raises(InvalidArgument, match="at most 2"):
        _child(keys, "c")
    keys.revoke(first.name)
    keys.revoke(second.name)
    _child(keys, "a")
    with pytest.raises(InvalidArgument, match="at most 3"):
        _child(keys, "c")


def test_spend_key_is_revoked_only_with_the_parent_key(keys):
    first, second = _child(keys, "a"), _child(keys, "b")
    assert members.is_in_use(keys.database, keys.revoke(first.name).spend_key)
    assert [x.is_valid for x in keys.all()] == [True, False, True]
    old = keys.revoke("ann")
    assert not members.is_in_use(keys.database, second.spend_key)

    keys.make("ann", _PAYER)
    assert keys.children(keys.get("ann")) == []
    assert [x.is_valid for x in keys.children(old)] == [False, False]


@pytest.mark.parametrize("end", [ApiKeys.revoke, ApiKeys.rotate])
def test_no_child_survives_a_concurrent_revocation_or_rotation(keys, end):
    parent = keys.get("ann")
    _child(keys)

    def create(index):
        with suppress(NotFound):
            end(keys, "ann") if index == 2 else keys.make_child(parent, str(index))

    with ThreadPoolExecutor(3) as threads:
        [*threads.map(create, range(6))]
    assert {each.is_valid for each in keys.children(parent)} == {False}
    with pytest.raises(NotFound):
        keys.make_child(parent, "late")


@pytest.mark.thorough
@pytest.mark.asyncio
async def test_parent_and_child_keys_share_rate_limits(place, monkeypatch):
    monkeypatch.setattr(limits, "MAX_READS_PER_MINUTE", 1)
    keys = ApiKeys(place.directory)
    secret = keys.make_child(keys.restrict("ann", Restrictions(rate_limit=1)), "laptop")
    child = {"Authorization": f"Bearer {secret}"}
    async with Gateway(place.settings()) as gateway:
        call = gateway, "chat/completions", {"messages": HELLO}
        assert (await place.post(*call, **child)).status == 200
        assert (await place.post(*call)).status == 429
        assert len((await place.post(gateway, "calls", None, **child)).json["data"]) == 1
        assert (await place.post(gateway, "calls", None)).status == 429

        keys.revoke("ann")
        keys.make("ann", keys.payer_of("ann"))  # reuses the parent's name before the next poll

        async def is_refused():
            return (await place.post(gateway, "models", None, **child)).status == 401

        await eventually(is_refused)
