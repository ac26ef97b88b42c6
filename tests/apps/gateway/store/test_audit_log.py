"""The audit log: what it records, that tampering shows, and revocations after a restore."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.apps.gateway.store.samples import ACCOUNT, PAYER
from tests.apps.gateway.store.tampering import (
    LAB,
    keys,
    sql,
    store,  # noqa: F401 - a fixture
)
from tests.apps.gateway.top_up.conftest import SECRET, database, server  # noqa: F401 - fixtures
from tests.tiers import first_in_ci
from typer.testing import CliRunner

from tallystick import ConfigurationError, InvalidArgument
from tallystick_gateway import revocations
from tallystick_gateway.cli import commands
from tallystick_gateway.problems.errors import CodeExpired, NameTaken
from tallystick_gateway.store import audit_log, outbox, sign_ups
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.encryption import OLD_SECRET_VARIABLE, SECRET_VARIABLE
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.maintenance import back_up, restore, rotate_secret
from tallystick_gateway.store.payments import CANCELLED, Payments
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.top_up import refunds

# ruff: noqa: F811 - fixtures
pytestmark = [pytest.mark.thorough, pytest.mark.parametrize("kind", ["sqlite", "postgresql"])]


def run(store, *words, code=0):
    arguments = [*map(str, words), "--json", "--dir", str(store.directory)]
    ran = CliRunner().invoke(commands.app, arguments, env={"USER": "li", "SUDO_USER": None})
    assert ran.exit_code == code, ran.exception
    return json.loads(ran.stdout) if ran.stdout else ran.exception


def test_an_entry_is_committed_with_its_change_or_not_at_all(store, caplog):
    caplog.set_level("INFO")
    before = [*audit_log.entries(store)]

    def fail():
        with store.change():
            keys(store).revoke("ann")
            AdminTokens(store).create("shop", ["all"])

    with pytest.raises(NameTaken):
        fail()
    assert ([*audit_log.entries(store)], keys(store).get("ann").revoked_at) == (before, 0)
    assert "key.revoked" not in caplog.text
    with audit_log.acting_as("seller:a\nb"):
        keys(store).revoke("ann")
    assert "key.revoked ann by seller:a\\nb" in caplog.text


@pytest.mark.extended
def test_a_reused_name_leaves_the_trace_of_both_keys(store):
    old = keys(store).revoke("ann")
    keys(store).make("ann", PAYER)
    found = run(store, "audit-log", "key.")["entries"]
    assert [(x["action"], x["details"]["tag"] == old.tag) for x in found] == [
        ("key.created", False),
        ("key.revoked", True),
        ("key.created", True),
    ]


@pytest.mark.extended
def test_search_finds_any_text_and_pages_in_both_directions(store):
    for number in range(3):
        audit_log.notify(store, "note", "\0\ud800", "", text="模型 100%\0\ud800", n=number)
    first, second, third = audit_log.page(store, 9, after=0, search="型 100%\0")
    assert first.details == {"text": "模型 100%\0\ud800", "n": 0}
    assert audit_log.page(store, 1, before=third.number, search="%") == [second]
    assert audit_log.page(store, 9, after=second.number) == [third]


@pytest.mark.extended
def test_concurrent_notifications_are_recorded_once_and_without_gaps(store):
    with ThreadPoolExecutor(4) as threads:
        new = threads.map(lambda x: audit_log.notify(store, "a", "b", str(x // 4)), range(24))
        assert sum(new) == 6
    assert audit_log.verify(store) == []


@pytest.mark.extended
@pytest.mark.parametrize(
    ("statements", "problem"),
    [
        (["UPDATE audit_log SET actor = 'x' WHERE number = 2"], "removed: entry 2."),
        (["DELETE FROM audit_log WHERE number < 3"], "entries 1 to 2."),
        (["DELETE FROM audit_log WHERE number > 3"], "entries 4 to"),
        (["DELETE FROM audit_log"], "entries 1 to"),
        (["DELETE FROM audit_log WHERE number > 3", "DELETE FROM audit_cursors"], "entry 4."),
        (["INSERT INTO audit_log VALUES (99, 1, 'a', 'b', 'c', 'd', '{', '', NULL)"], "rows: 1."),
    ],
)
def test_tampering_is_noticed_also_after_more_entries(store, statements, problem):
    assert run(store, "verify-audit-log") == {"problems": []}
    sql(store, *statements)
    for _ in range(2):
        assert problem in run(store, "verify-audit-log", code=1)["problems"][0]
        audit_log.notify(store, "later", "", "")


@pytest.mark.extended
def test_an_export_only_grows_and_shows_a_log_that_was_emptied(store, tmp_path):
    count = run(store, "export-audit-log", file := tmp_path / "log.jsonl")["added"]
    sql(store, "DELETE FROM audit_log", "DELETE FROM audit_cursors")
    run(store, "revoke-token", "shop")
    assert run(store, "export-audit-log", file) == {"added": 1}
    lines = [*map(json.loads, file.read_text().splitlines())]
    assert (len(lines), lines[-1]["actor"]) == (count + 1, "command:li")
    assert f": {count}." in run(store, "verify-audit-log", file, code=1)["problems"][0]
    for wrong in ("[1]", "{}", "\xff", "x"):
        file.write_bytes(wrong.encode("latin-1"))
        assert isinstance(run(store, "export-audit-log", file, code=1), ConfigurationError)
        assert file.read_bytes() == wrong.encode("latin-1")


@pytest.mark.extended
def test_the_log_survives_a_rotation_of_the_secret(store, monkeypatch):
    before = [*audit_log.entries(store)]
    monkeypatch.setenv(OLD_SECRET_VARIABLE, SECRET)
    monkeypatch.setenv(SECRET_VARIABLE, "n" * 32)
    rotate_secret(store)
    monkeypatch.delenv(OLD_SECRET_VARIABLE)
    *old, new = audit_log.entries(opened := Database(store.directory))
    assert (old, new.action, audit_log.verify(opened)) == (before, "secret.rotated", [])


def test_revocations_since_the_backup_are_repeated_once(store, tmp_path, monkeypatch):
    secrets = {x: keys(store).make(x, PAYER) for x in ("rotated", "kept", "reused")}
    keys(store).revoke("reused")
    secrets["reused"] = keys(store).make("reused", PAYER)
    secrets["child"] = keys(store).make_child(keys(store).get("ann"), "child")
    back_up(store, tmp_path / "backup")
    keys(store).revoke("ann")
    keys(store).rotate("rotated")
    keys(store).make("later", PAYER)
    keys(store).revoke("later")
    RedemptionCodes(store).revoke("batch")
    AdminTokens(store).revoke("shop")
    ProviderStore(store).remove("lab")
    Payments(store).record("bank", "2", ACCOUNT, 7, "")
    for payment in "12":
        Payments(store).swap(*Payments(store).get("bank", payment), failure=CANCELLED)
    refunds.record(store, refunds.Report("pi_1", 5, True), adds_step=False)
    run(store, "export-audit-log", file := tmp_path / "log.jsonl")

    monkeypatch.delenv(URL_VARIABLE, raising=False)
    restore(new := Database(tmp_path / "new"), tmp_path / "backup")
    (new.directory / "gateway.toml").touch()
    assert keys(new).payer(store.key)
    result = run(new, "repeat-revocations", file)
    assert [x["subject"] for x in result["not_repeated"]] == ["later", "2"]
    assert {x for x, y in secrets.items() if keys(new).payer(y)} == {"kept", "reused"}
    assert not keys(new).payer(store.key)
    with pytest.raises(CodeExpired):
        RedemptionCodes(new).look_up(store.code)
    assert run(new, "tokens")["tokens"][0]["revoked_at"]
    assert ProviderStore(new).all()[0].is_removed
    assert [Payments(new).get("bank", x)[0].status for x in "12"] == ["cancelled"] * 2
    assert refunds.failure_of(new, "pi_1") == CANCELLED
    assert audit_log.page(new, 1, search="database.restored")
    assert audit_log.verify(new) == []

    ProviderStore(new).add(LAB)
    renewed = keys(new).rotate("rotated")
    assert run(new, "repeat-revocations", file)["repeated"] == []
    assert keys(new).payer(renewed)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("changes", "left"), [([[]], []), ([[], ["codes"]], ["codes"]), ([["invitations"]], [])]
)
def test_sign_up_is_turned_off_again_but_never_on(store, tmp_path, monkeypatch, changes, left):
    sign_ups.allow(store, ["codes"])
    back_up(store, tmp_path / "backup")
    for kinds in changes:
        sign_ups.allow(store, kinds)
    monkeypatch.delenv(URL_VARIABLE, raising=False)
    restore(new := Database(tmp_path / "new"), tmp_path / "backup")
    revocations.repeat(keys(new), [*audit_log.entries(store)])
    assert sign_ups.allowed(new) == left


@pytest.mark.extended
def test_a_persons_logins_end_alone_and_again_after_the_database_goes_back(store, tmp_path):
    logins, (li, bo) = Logins(store), (Login(Role.SELLER, "", x) for x in ("li", "bo"))
    assert logins.redeem_link(logins.create_link("", li).partition("#")[2]) == li
    cookies = [logins.start(li), logins.start(bo)]
    tables = "logins", "audit_log", "audit_cursors"
    sql(store, *(f"CREATE TABLE old_{x} AS SELECT * FROM {x}" for x in tables))
    assert logins.end_all(li) == 1
    run(store, "export-audit-log", file := tmp_path / "log.jsonl")
    for table in tables:
        sql(store, f"DELETE FROM {table}", f"INSERT INTO {table} SELECT * FROM old_{table}")
    assert [*map(logins.resume, cookies)] == [li, bo]
    run(store, "repeat-revocations", file)
    assert [*map(logins.resume, cookies)] == [None, bo]


@pytest.mark.extended
def test_a_malformed_revocation_changes_nothing(store, tmp_path):
    entry = dict(audit_log.page(store, 1)[0])
    good = entry | {"id": "a" * 32, "action": "codes.revoked", "subject": "batch"}
    bad = entry | {"id": "b" * 32, "action": "key.revoked", "details": {}}
    (file := tmp_path / "log").write_text(f"{json.dumps({'data': good})}\n{json.dumps(bad)}")
    assert isinstance(run(store, "repeat-revocations", file, code=1), InvalidArgument)
    assert RedemptionCodes(store).look_up(store.code)


@pytest.mark.parametrize(
    ("name", "scopes"),
    first_in_ci(
        [("a", ""), ("a", "root"), ("a b", "all"), ("shop", "all"), ("environment", "all")]
    ),
)
def test_a_bad_token_is_refused(store, name, scopes):
    error = run(store, "new-token", name, "--scopes", scopes, code=1)
    assert isinstance(error, InvalidArgument | NameTaken)
    assert len(AdminTokens(store).all()) == 1


@pytest.mark.extended
def test_only_one_sender_has_the_lease(store, monkeypatch):
    assert (outbox.claim(store, "a"), outbox.claim(store, "b")) == (0, None)
    outbox.update(store, "a", number=2)
    later = store.now_ns() + 31 * 10**9
    monkeypatch.setattr(store, "now_ns", lambda: later)
    assert (outbox.claim(store, "b"), outbox.claim(store, "a")) == (2, None)
    outbox.update(store, "a", number=3)
    assert (outbox.claim(store, "b"), outbox.wait_s(store) >= 31) == (2, True)
