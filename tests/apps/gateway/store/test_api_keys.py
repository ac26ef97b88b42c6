"""Which keys a change reaches, who pays for a key, and the key files of earlier releases."""

import json
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.apps.gateway.store.sample_teams import (
    NOW_S,
    ended,
    id_of,
    keys,
    last_entry,
    undone,
)
from tests.apps.gateway.store.samples import ACCOUNT, KEY, PAYER, PRINCIPAL

from tallystick import ConfigurationError, KeyFile, Signer, write_key_file
from tallystick_gateway import ApiKeys, Restrictions
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.store import api_keys, key_changes, key_lookups, members
from tallystick_gateway.store.api_keys import Ends
from tallystick_gateway.store.key_rows import StoredKey

__all__ = ["keys"]  # a fixture


def is_active(keys, name):
    return members.find(keys.database, keys.get(name).member_id).is_active


@pytest.mark.parametrize(
    ("name", "reached"),
    [("acme", "acme ann ben laptop copy"), ("ann", "ann laptop copy"), ("copy", "copy")],
)
def test_terms_reach_a_team_a_member_or_one_key_and_replace_migrated_ones(keys, name, reached):
    with keys.database.change() as change:
        keys.update(change, keys.get("copy"), kept_terms={"expires_at": 0, "rate_limit": 9})
    keys.restrict(name, Restrictions(regions=["eu"]))
    keys.restrict(name, Restrictions(expires_at=NOW_S))
    assert ended(keys) == {*reached.split()}
    assert (keys.get("copy").rate_limit, keys.get("copy").regions) == (9, ("eu",))


@pytest.mark.parametrize(
    ("ends", "expected"),
    [(Ends.NOTHING, "ann"), (Ends.CHILDREN, "ann laptop"), (Ends.MADE_KEYS, "ann laptop ben")],
)
def test_a_rotation_ends_the_chosen_secrets_and_removes_no_member(keys, ends, expected):
    with keys.database.change() as change:
        for name, maker in (("ben", "ann"), ("ann", "ben"), ("eve", "ann")):
            keys.update(change, keys.get(name), made_by=id_of(maker))
    assert keys.payer(keys.rotate("ann", ends=ends, by=keys.get("ann")))[0] == "ann"
    assert ended(keys) == {*expected.split()}
    assert (is_active(keys, "ben"), keys.get("ann").made_by) == (True, id_of("ben"))


def test_a_key_that_was_created_again_is_unknown_to_its_first_maker(keys):
    keys.rotate("ben", by=keys.get("acme"))
    old = keys.revoke("ben")
    with keys.database.change() as change:
        key_changes.issue(change, [StoredKey("ben", old.account, old.member_id, tag=old.tag)])
    keys.make_child(keys.get("ben"), "phone")
    assert keys.made_with(keys.get("acme")) == []
    assert keys.page("ann", 1) == [keys.get("ben")]
    assert [key.name for key in keys.page("ann", 2)] == ["ben", "copy"]
    assert [key.name for key in keys.page("rival", 2)] == ["solo"]


def test_no_secret_is_issued_for_an_ended_key_or_a_taken_name(keys):
    keys.revoke("ben")
    for refused, *arguments in (
        (keys.rotate, "ben"),
        (keys.rotate, "unknown"),
        (keys.make_copy, "new", "ben"),
        (keys.make_copy, "eve", "ann"),
        (keys.require_free, "eve"),
        (keys.make_child, keys.set_terms("solo", {"expires_at": NOW_S}), "phone"),
    ):
        with pytest.raises(ConfigurationError):
            refused(*arguments)


def test_a_copy_has_its_originals_terms_and_keeps_its_spend_key_in_use(keys):
    keys.restrict("rival", Restrictions(models=["a"]))
    keys.restrict("solo", Restrictions(regions=["eu"], rate_limit=5))
    keys.make_copy("second", "solo", Restrictions(rate_limit=7))
    keys.make_copy("third", "rival")
    assert (keys.get("second").regions, keys.get("second").rate_limit) == (("eu",), 7)
    assert (keys.get("third").models, keys.get("third").is_lead) == (("a",), False)
    assert members.is_in_use(keys.database, keys.revoke("solo").spend_key)
    assert not members.is_in_use(keys.database, keys.revoke("second").spend_key)
    keys.make("again", keys.payer_of("solo"))
    assert is_active(keys, "solo")


def test_a_child_does_not_work_without_its_parent(keys):
    for name, values in (("ann", {"revoked_at": 1}), ("laptop", {"parent": id_of("deleted")})):
        with undone(keys):
            with keys.database.change() as change:
                keys.update(change, keys.get(name), **values)
            assert "laptop" in ended(keys)


def test_each_key_pays_under_its_own_mandates(keys):
    first = replace(PAYER, signer=None, mandate=b"1" * 16)
    changes = {"mandate": b"2" * 16, "mandates": ((PRINCIPAL, b"3" * 16),)}
    changes |= {"principal": b"4" * 16, "account": b"5" * 16, "discount": 0}
    keys.make("first", first)
    for field, value in changes.items():
        payer = replace(first, **{field: value})
        assert keys.payer(keys.make(field, payer))[1] == payer


@pytest.mark.parametrize(
    ("name", "revoked", "moved", "keeps_member"),
    [
        ("solo", "ben", {"solo"}, False),
        ("solo", "second", {"solo"}, True),
        ("copy", "ann", {"copy"}, False),
        ("ann", "copy", {"ann", "laptop"}, True),
    ],
)
def test_a_new_spend_key_pays_only_for_its_family(keys, name, revoked, moved, keeps_member):
    keys.make_copy("second", "solo")
    keys.revoke(revoked)
    old = keys.get(name)
    keys.replace_payer(keys.payer_of(name), lambda x: replace(x, signer=Signer(KEY, x.principal)))
    assert {key.name for key, _ in keys.find(spend_key=KEY.public_key.hex())} == moved
    assert (keys.get(name).member_id == old.member_id) == keeps_member
    assert is_active(keys, "ann") == (revoked != "ann")
    assert last_entry(keys).action == "key.payer_changed"


def test_a_key_joins_the_member_whose_spend_key_it_gets(keys):
    keys.replace_payer(keys.payer_of("copy"), lambda _: keys.payer_of("ben"))
    assert keys.get("copy").identity == "ben"


def test_lookups_by_account_return_nothing_of_other_customers(keys):
    rival, ann, eve = (bytes.fromhex(id_of(each)) for each in ("rival", "ann", "eve"))
    assert key_lookups.key_names(keys.database, [rival], [ann, eve]) == {eve: "eve@x.org"}
    keys.revoke("rival")
    readers = key_lookups.spenders(keys, [rival])
    assert [each.spend_key.hex() for each in readers] == [keys.get("eve").spend_key]


def test_the_key_files_of_earlier_releases_move_into_the_database(keys, tmp_path):
    def entry(name, **more):
        ids = {"account": ACCOUNT.hex(), "principal": PRINCIPAL.hex()}
        return {"name": name, "hash": hash_of(name), "made_at": 7, **ids, **more}

    moved = [
        entry("zoe", spend_key="zoe.key", discount=2_000),
        entry("mandated", mandate="0d" * 16),
        entry("revoked", spend_key="revoked.key", revoked_at=9),
    ]
    late = entry("late", spend_key="late.key")
    left = [late, entry("ann"), entry("damaged", spend_key="zoe.key", principal="x")]
    (file := tmp_path / "api-keys.json").write_text(json.dumps({"keys": moved + left}))
    (tmp_path / "spend-keys").mkdir()
    write_key_file(tmp_path / "spend-keys/zoe.key", KeyFile(KEY, PRINCIPAL))
    ApiKeys(tmp_path, database=keys.database)
    assert json.loads(file.read_text())["keys"] == left
    assert [x.name for x in keys.select(made_at=7)] == ["zoe", "mandated", "revoked"]
    assert (keys.payer("zoe")[1].discount, keys.payer("zoe")[1].signer.key.seed) == (
        2_000,
        KEY.seed,
    )
    assert keys.payer("mandated")[1].mandate == b"\r" * 16
    assert (keys.payer("revoked"), is_active(keys, "revoked")) == (None, False)

    file.write_text(json.dumps({"keys": [*moved, late]}))  # as after a crash
    write_key_file(tmp_path / "spend-keys/late.key", KeyFile(KEY, PRINCIPAL))
    assert ApiKeys(tmp_path, database=keys.database).payer("late")[1].signer.key.seed == KEY.seed
    assert not any((tmp_path / name).exists() for name in ("api-keys.json", "spend-keys"))
    keys._import(file)  # as a process does that has waited for the file's lock


@pytest.mark.parametrize(
    ("bound", "account", "facts", "is_refused"),
    [
        (None, None, "running old-keys", True),
        (None, None, "old-keys", False),
        (None, "b", "running remote", False),
        ("a", "b", "running old-keys", False),
        ("a", "b", "remote", True),
        ("a", "a", "remote", False),
        ("a", "name", "remote", False),
        ("a", None, "remote", False),
    ],
)
def test_keys_are_not_taken_from_a_running_or_for_another_gateway(
    tmp_path, monkeypatch, bound, account, facts, is_refused
):
    database = SimpleNamespace(
        is_remote="remote" in facts, bound_account=lambda: bound and bound * 32
    )
    monkeypatch.setattr(api_keys, "is_in_use", lambda _: "running" in facts)
    monkeypatch.setattr(ApiKeys, "_import", lambda *_: None)
    if account:
        (tmp_path / "gateway.toml").write_text(f'account = "{account * 32}"\n')
    if "old-keys" in facts:
        (tmp_path / "api-keys.json").touch()
    with pytest.raises(ConfigurationError) if is_refused else nullcontext():
        ApiKeys(tmp_path, database=database)
