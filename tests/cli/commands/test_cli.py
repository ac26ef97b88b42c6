"""The `tallystick` command: output, created files and exit codes."""

import hashlib
import io
import json
import subprocess
import sys
import time
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run
from tests.client.fake_node import FakeCluster, Manner
from tests.ledger.receipt_samples import GENESIS, note
from tests.stalls import short_deadline

from tallystick.base import blocking_calls
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import read_key_file
from tallystick_admin.backup.signed_files import read_signed, signed_roots
from tallystick_cli.command_table import entries, load
from tallystick_cli.support.address_book import FILE_NAME
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.ids import AccountId, Amount, ClaimId, TimestampNs
from tallystick_ledger.state_rows import ClaimRow, ClaimStatus
from tallystick_node.peers.identity import transport_identity

__all__ = ["cluster", "market", "run"]  # fixtures


@pytest.mark.thorough
def test_every_subcommand_has_help(run: Run) -> None:
    ran = run("--help-all")
    assert ran.exit_code == 0
    for name in entries():
        assert name in ran.out
    for name in entries():
        if name not in {"demo", "bench"}:  # these belong to other packages
            ran = run(name, "--help")
            assert ran.exit_code == 0, name
            assert "Usage" in ran.out


@pytest.mark.extended
def test_help_loads_neither_grpc_nor_pydantic() -> None:
    """Keeps `--help` fast by avoiding slow imports."""
    program = (
        "import sys; sys.argv = ['tallystick', '--help']\n"
        "from tallystick import cli\n"
        "try: cli.main()\n"
        "except SystemExit: pass\n"
        "heavy = {'grpc', 'pydantic', 'nacl', 'rocksdict', 'cryptography'} & set(sys.modules)\n"
        "sys.exit(f'loaded {heavy}' if heavy else 0)"
    )
    subprocess.run([sys.executable, "-c", program], check=True, stdout=subprocess.DEVNULL)


@pytest.mark.thorough
def test_missing_extra_is_named_in_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "tallystick_cluster", None)
    monkeypatch.delitem(sys.modules, "tallystick_cluster.commands.cluster", raising=False)
    with pytest.raises(ConfigurationError, match=r"`tallystick cluster` needs tallystick_cluster"):
        load("cluster")


@pytest.mark.thorough
def test_missing_internal_module_is_not_reported_as_a_missing_extra(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "tallystick_cli.commands.key.command", None)
    with pytest.raises(ModuleNotFoundError):
        load("key")


@pytest.mark.usefixtures("market")
def test_payment_commands_move_money_and_print_a_summary(run: Run) -> None:
    ran = run("transfer", "till", "shop", "12.50", "USD", "-k", "alice")
    assert ran.exit_code == 0
    assert ran.out.splitlines()[-1].startswith("Paid 12.50 USD from till to shop;")
    assert ran.err == ""
    ran = run("transfer", "till", "shop", "0.000000001 USD", "-k", "alice", "--json")
    assert ran.json["amount"] == "1"
    sequence = ran.json["receipt"]["sequence"]
    assert run("account", "show", "shop", "-k", "bob", "--json").json["available"] == "12500000001"
    shown = run("show", str(sequence), "-k", "alice", "--json").json
    assert shown["presence"] == "FOUND"
    assert shown["records"][0]["fields"]["amount"] == 1
    by_id = run("show", shown["envelope_id"], "-k", "alice", "--json").json
    assert by_id == shown
    listed = run("account", "list", "-k", "bob").out
    assert "12.500000001 USD" in listed
    assert listed.endswith("1 account; this key cannot read the other 1.\n")


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_refusals_exit_3_and_change_nothing(run: Run) -> None:
    ran = run("transfer", "till", "shop", "101", "USD", "-k", "alice", "--json")
    assert ran.exit_code == 3
    assert ran.json["error"]["code"] == "INSUFFICIENT_FUNDS"
    assert "Traceback" not in ran.err
    assert ran.err.count("\n") == 2
    till = run("account", "show", "till", "-k", "alice", "--json").json
    assert till["available"] == "100000000000"
    shown = run("show", str(ran.json["error"]["sequence"]), "-k", "alice").out
    assert "INSUFFICIENT_FUNDS" in shown
    assert shown.splitlines()[-1] == "1 record, some rejected."


@pytest.mark.thorough
def test_an_unknown_outcome_exits_4_with_the_id(market: FakeCluster, run: Run) -> None:
    for node in market.nodes:
        node.manners.extend([Manner.DROP_ANSWER] + [Manner.BREAK] * 100)
    with short_deadline():
        ran = run("transfer", "till", "shop", "1", "USD", "-k", "alice", "--json")
    assert ran.exit_code == 4
    assert ran.json["error"]["code"] == "OUTCOME_UNKNOWN"
    for node in market.nodes:
        node.manners.clear()
    ran = run("show", ran.json["error"]["envelope_id"], "-k", "alice", "--json")
    assert ran.json["presence"] == "FOUND"


@pytest.mark.thorough
def test_no_connection_exits_5(
    market: FakeCluster, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick_cli.support.options._REACHABLE_WITHIN_S", 0.2)
    for node in market.nodes:
        blocking_calls.run(node.stop())
    assert run("status").exit_code == 5
    ran = run("transfer", "till", "shop", "1 USD", "-k", "alice")
    assert ran.exit_code == 5
    assert "a majority of the nodes" in ran.err


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(
    ("line", "exit_code", "complaint"),
    [
        ("transfer till shop 0.0000000001 USD -k alice", 2, "decimals"),
        ("transfer till shop 1.5 -k alice", 2, "no unit"),
        ("transfer till nobody 1USD -k alice", 2, "not an account"),
        ("transfer till shop 1 TOKEN -k alice", 2, "TOKEN"),
        ("transfer till shop 1 USD -k carol", 6, "carol.key"),
        ("transfer till shop 1 USD -p nowhere.toml", 6, "nowhere.toml"),
        ("transfer till", 2, ""),
        ("account open --unit USD --name till -k alice", 2, "already"),
        (f"account open --unit USD --name {'ab' * 16} -k alice", 2, "not a name"),
        ("account freeze shop -k alice", 3, "account was not found"),
        ("show nonsense", 2, "Invalid envelope ID or sequence number"),
        ("nonsense", 2, ""),
    ],
)
def test_invalid_command_prints_an_error_and_sets_the_exit_code(
    run: Run, line: str, exit_code: int, complaint: str
) -> None:
    ran = run(*line.split())
    assert ran.exit_code == exit_code, ran.err
    assert complaint in ran.err
    assert ran.out == ""


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_an_amount_of_another_unit_is_not_sent(run: Run) -> None:
    assert run(*["unit", "new", "EUR", "--exponent", "2", "--issuer", "bob"]).exit_code == 0
    ran = run(*["transfer", "till", "shop", "1", "EUR", "-k", "alice"])
    assert ran.exit_code == 2
    assert "holds USD, not EUR" in ran.err


@pytest.mark.usefixtures("market")
def test_hold_commands_reserve_extend_and_capture(run: Run) -> None:
    hold = run(*["reserve", "till", "shop", "5", "USD", "-k", "alice", "--json"]).json["hold"]
    till = run("account", "show", "till", "-k", "alice", "--json").json
    assert till["debits_pending"] == "5000000000"
    ran = run("capture", hold, "2", "USD", "-k", "bob")
    assert ran.out.splitlines()[-1] == "Captured 2.00 USD so far; 3.00 USD left."
    longer = run(*["extend", hold, "1.50", "USD", "--seconds", "90", "-k", "alice", "--json"]).json
    assert longer["maximum"] == "6500000000"
    ran = run("extend", hold, "1", "USD", "-k", "alice")
    assert ran.out.splitlines()[-1] == f"Up to 7.50 USD may be captured from hold {hold}."
    assert run("extend", hold, "-k", "alice").exit_code == 2
    assert run("extend", hold, "1", "USD", "-k", "bob").exit_code == 3
    assert run("release", hold, "-k", "alice").exit_code == 3
    assert run("release", hold, "-k", "bob").exit_code == 0
    shop = run("account", "show", "shop", "-k", "bob", "--json").json
    assert shop["available"] == "2000000000"
    assert run("capture", "ab" * 16, "1 USD", "-k", "bob").exit_code == 1


OPEN = ["channel", "open", "till", "shop", "5", "USD", "-k", "alice", "--json"]


@pytest.mark.thorough
def test_claims_are_listed_paid_and_waived(run: Run, market: FakeCluster) -> None:
    assert run("claim", "list", "-k", "alice", "--json").json == {"claims": []}
    state = market.ledger.state
    till, shop = (
        run("account", "show", name, "-k", who, "--json").json["account"]
        for name, who in (("till", "alice"), ("shop", "bob"))
    )
    claims = []
    for number in (1, 2):
        row = ClaimRow(
            ClaimId(bytes([number]) * 16),
            AccountId(bytes.fromhex(till)),
            AccountId(bytes.fromhex(shop)),
            Amount(5 * 10**9),
            Amount(0),
            Amount(0),
            TimestampNs(time.time_ns()),
            TimestampNs(0),
            ClaimStatus.OPEN,
        )
        state.put_claim(row)
        claims.append(row.claim.hex())
    market.ledger.tick()  # readers cache state rows until the next block
    for who in ("alice", "bob"):
        ran = run("claim", "list", "-k", who)
        assert ran.out.splitlines()[-1] == "2 open claims."
        assert claims[0] in ran.out
        assert "5.00 USD" in ran.out
    ran = run("claim", "pay", claims[0], "2", "USD", "-k", "alice")
    assert ran.out.splitlines()[-1] == "Paid 2.00 USD; 3.00 USD left."
    ran = run("claim", "pay", claims[0], "-k", "alice")
    assert ran.out.splitlines()[-1] == "Paid 3.00 USD; 0.00 USD left."
    assert run("claim", "waive", claims[1], "-k", "alice").exit_code == 3
    assert run("claim", "waive", claims[1], "-k", "bob").exit_code == 0
    assert run("claim", "list", "-k", "bob").out.splitlines()[-1] == "0 open claims."
    listed = run("claim", "list", "--all", "-k", "bob", "--json").json["claims"]
    assert [claim["status"] for claim in listed] == ["PAID", "WAIVED"]
    assert run("claim", "pay", "ab" * 16, "-k", "alice").exit_code == 1
    assert run("claim", "waive", "no-id", "-k", "bob").exit_code == 2


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_disputes_are_listed(run: Run) -> None:
    paid = run("transfer", "till", "shop", "3", "USD", "-k", "alice", "--json").json
    sequence = str(paid["receipt"]["sequence"])
    assert run("dispute", "open", sequence, "2", "USD", "-k", "alice").exit_code == 0
    for who in ("alice", "bob"):
        (listed,) = run("dispute", "list", "-k", who, "--json").json["disputes"]
        assert (str(listed["cited"]), listed["status"]) == (sequence, "OPEN")
        ran = run("dispute", "list", "-k", who)
        assert ran.out.splitlines()[-1] == "1 open dispute."
        assert "2.00 USD" in ran.out
    assert run("dispute", "reject", sequence, "-k", "bob").exit_code == 0
    assert run("dispute", "list", "-k", "alice", "--json").json == {"disputes": []}
    (answered,) = run("dispute", "list", "--all", "-k", "alice", "--json").json["disputes"]
    assert answered["status"] == "REJECTED"


def _available(run: Run, account: str, owner: str) -> int:
    return int(run("account", "show", account, "-k", owner, "--json").json["available"])


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_limit_commands_set_and_list_limits_with_time_zones(run: Run, tmp_path: Path) -> None:
    assert run("key", "new", str(tmp_path / "agent.key")).exit_code == 0
    agent = run("key", "show", str(tmp_path / "agent.key"), "--json").json["public_key"]
    table = str(tmp_path / "shanghai.json")
    made = run(*f"zone make Asia/Shanghai --from 2026-01-01 --until 2036-01-01 -o {table}".split())
    assert made.exit_code == 0
    published = run("zone", "publish", table, "-k", "operator", "--json").json
    assert (published["name"], published["version"]) == ("Asia/Shanghai", 1)
    shown = run("zone", "show", "Asia/Shanghai", "-k", "alice")
    assert "+08:00" in shown.out
    *_, flag, zone = run("bill", "-k", "bob").err.split()
    local = run("bill", flag, zone, "-k", "bob")
    assert ("Asia/Shanghai" in local.out, local.err) == (True, "")
    limit = "limit set 3 USD --of-account till --zone Asia/Shanghai -k alice --json"
    assert run(*limit.split()).json["amount"] == "3000000000"
    held = "limit set 2 USD --of-account till --payee shop -k alice"
    assert run(*held.split()).exit_code == 0
    refused = run(*["transfer", "till", "shop", "4", "USD", "-k", "alice", "--json"])
    assert (refused.exit_code, refused.json["error"]["code"]) == (3, "LIMIT_EXCEEDED")
    assert run(*["transfer", "till", "shop", "1", "USD", "-k", "alice"]).exit_code == 0
    rows = run(*["limit", "list", "-k", "alice", "--json"]).json["limits"]
    assert [(row["target"], row["window"], row["used"]) for row in rows] == [
        ("ACCOUNT", "DAY", "1000000000"),
        ("PAYEE", "HELD", "0"),
    ]
    assert [row["zone_name"] for row in rows] == ["Asia/Shanghai", None]
    line = run("limit", "list", "-k", "alice").out.splitlines()[0]
    assert line.startswith("account till")
    assert line.endswith("\tAsia/Shanghai")
    assert run(*["limit", "end", "USD", "--of-account", "till", "-k", "alice"]).exit_code == 0
    assert run(*["limit", "set", "1", "USD", "-k", "alice"]).exit_code == 2
    assert run(*f"limit set 1 USD --of-key {agent} -k alice".split()).exit_code == 3
    assert run(*f"key delegate {agent} -k alice".split()).exit_code == 3
    assert run(*f"key kill {agent} -k alice".split()).exit_code == 3
    assert run(*["key", "kill", "nonsense", "-k", "alice"]).exit_code == 2


@pytest.mark.usefixtures("market")
def test_key_commands_add_and_revoke_keys(run: Run, tmp_path: Path) -> None:
    added = run(
        *["key", "add", "agent", "--scope", "spend", "--days", "1", "-k", "alice", "--json"]
    ).json
    assert tmp_path / added["key_file"] == tmp_path / "keys" / "agent.key"
    pay = ["transfer", "till", "shop", "1", "USD", "--json", "-k"]
    assert run(*pay, "agent").exit_code == 0
    assert run(*["key", "add", "agent", "--scope", "spend", "-k", "alice"]).exit_code == 3
    assert run(*["key", "add", "eyes", "--scope", "audit", "-k", "alice"]).exit_code == 3
    assert run(*["key", "add", "eyes", "--scope", "audit", "-k", "operator"]).exit_code == 0
    assert run(*["account", "show", "till", "-k", "eyes"]).exit_code == 0
    assert run("key", "revoke", added["public_key"], "-k", "alice").exit_code == 0
    refused = run(*pay, "agent")
    assert (refused.exit_code, refused.json["error"]["code"]) == (3, "KEY_REVOKED")


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_key_recovery_is_announced_and_vetoed(run: Run, tmp_path: Path) -> None:
    added = run(*["key", "add", "vault", "--scope", "recovery", "-k", "alice", "--json"]).json
    assert "No key recovery" in run(*["key", "recovery", "-k", "alice"]).out
    assert run(*["key", "veto", "-k", "alice"]).exit_code == 2
    begun = run(*["key", "recover", "alice-2", "--days", "4.5", "-k", "vault", "--json"]).json
    assert tmp_path / begun["key_file"] == tmp_path / "keys" / "alice-2.key"
    shown = run(*["key", "recovery", "-k", "alice", "--json"]).json["recovery"]
    assert shown["public_key"] == begun["public_key"]
    assert shown["recovery_key"] == added["public_key"]
    assert shown["due_ns"] == begun["due_ns"]
    assert "key veto" in run(*["key", "recovery", "-k", "alice"]).out
    refused = run(*["key", "recover", "alice-3", "-k", "vault", "--json"])
    assert (refused.exit_code, refused.json["error"]["code"]) == (3, "RECOVERY_PENDING")
    assert run(*f"key revoke {added['public_key']} -k alice".split()).exit_code == 3
    assert run(*["key", "recover", "alice-3", "--days", "1", "-k", "vault"]).exit_code == 2
    assert run(*["key", "veto", "nonsense", "-k", "alice"]).exit_code == 2
    assert run(*["key", "veto", "-k", "alice"]).exit_code == 0
    again = run(*["key", "recover", "alice-2", "-k", "vault", "--json"])
    assert (again.exit_code, again.json["error"]["code"]) == (3, "KEY_REVOKED")
    vetoed = run(*f"key veto {begun['public_key']} -k alice --json".split())
    assert (vetoed.exit_code, vetoed.json["error"]["code"]) == (3, "RECOVERY_NOT_FOUND")


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_channel_commands_open_redeem_and_close(run: Run, tmp_path: Path) -> None:
    opened = run(*OPEN).json
    channel, key = opened["channel"], opened["channel_key"]
    assert _available(run, "till", "alice") == 95_000_000_000
    (path,) = (tmp_path / "keys").glob("channel-*")
    assert str(path) == str(tmp_path / opened["key_file"])
    (tmp_path / "usage.json").write_text("{}")
    signed = run(*f"channel voucher {channel} 1.50 USD -k alice --usage usage.json --json".split())
    assert signed.json["cumulative"] == "1500000000"
    assert signed.json["commitment"] == hashlib.sha256(b"{}").hexdigest()[:48]
    ran = run("channel", "voucher", channel, "2", "USD", "-k", "alice")
    last = ran.out.splitlines()[-1]
    assert len(last) == 320
    checked = run("channel", "check", last, "--channel-key", key, "--json").json
    assert (checked["channel"], checked["cumulative"]) == (channel, "2000000000")
    wrong = run("channel", "check", last, "--channel-key", "ab" * 32, "--json")
    assert (wrong.exit_code, wrong.json["error"]["code"]) == (2, "BAD_VOUCHER")
    ran = run("channel", "redeem", signed.json["voucher"], last, "-k", "bob")
    assert ran.out.splitlines()[-1] == "Redeemed 1 of 1 channel: shop received 2.00 USD."
    assert _available(run, "shop", "bob") == 2_000_000_000
    shown = run("channel", "show", channel, "-k", "bob", "--json").json
    assert (shown["channel_key"], shown["deposit"], shown["paid"], shown["status"]) == (
        *(key, "5000000000", "2000000000"),
        "OPEN",
    )
    ran = run("channel", "show", channel, "-k", "alice")
    assert ran.out.splitlines()[-1] == "OPEN: it has paid 2.00 USD; 3.00 USD left."
    assert run("channel", "show", "ab" * 16, "-k", "bob").exit_code == 1
    lowered = run("channel", "redeem", signed.json["voucher"], "-k", "bob", "--json")
    assert (lowered.exit_code, lowered.json["error"]["code"]) == (3, "VOUCHER_LOWERED")
    assert run(*f"channel top-up {channel} 1 USD -k alice".split()).exit_code == 0
    assert _available(run, "till", "alice") == 94_000_000_000
    assert run("channel", "close", channel, "-k", "bob").exit_code == 0
    assert _available(run, "till", "alice") == 98_000_000_000
    assert run("channel", "close", channel, "-k", "bob").exit_code == 3
    assert run("channel", "voucher", "ab" * 16, "1 USD", "-k", "alice").exit_code == 6
    assert run("channel", "voucher", "nonsense", "1", "-k", "alice").exit_code == 2


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_channel_open_can_reuse_another_channels_key(run: Run) -> None:
    first = run(*OPEN).json
    assert run("channel", "close", first["channel"], "-k", "bob").exit_code == 0
    before = run("key", "registered", "-k", "alice", "--json").json["keys"]
    second = run(*OPEN, "--key-of", first["channel"]).json
    assert second["channel_key"] == first["channel_key"]
    assert run("key", "registered", "-k", "alice", "--json").json["keys"] == before
    signed = run(*f"channel voucher {second['channel']} 2 USD -k alice --json".split()).json
    assert run("channel", "redeem", signed["voucher"], "-k", "bob").exit_code == 0


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_channel_key_is_deleted_if_open_is_rejected(run: Run, tmp_path: Path) -> None:
    assert run("channel", "open", "till", "shop", "500", "USD", "-k", "alice").exit_code == 3
    assert list((tmp_path / "keys").glob("channel-*")) == []


@pytest.mark.thorough
def test_channel_key_is_kept_if_open_outcome_is_unknown(
    market: FakeCluster, run: Run, tmp_path: Path
) -> None:
    for node in market.nodes:
        node.manners.extend([Manner.DROP_ANSWER] + [Manner.BREAK] * 100)
    with short_deadline():
        assert run(*OPEN).exit_code == 4
    for node in market.nodes:
        node.manners.clear()
    (path,) = (tmp_path / "keys").glob("channel-*.key")
    channel = path.stem.removeprefix("channel-")
    voucher = run("channel", "voucher", channel, "1", "USD", "-k", "alice").out.split()[-1]
    assert run("channel", "redeem", voucher, "-k", "bob").exit_code == 0
    assert _available(run, "shop", "bob") == 1_000_000_000


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_vouchers_of_many_channels_are_redeemed_from_stdin(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    vouchers = []
    for amount in ("1", "2"):
        channel = run(*OPEN).json["channel"]
        vouchers.append(run("channel", "voucher", channel, amount, "USD", "-k", "alice").out)
    assert run("channel", "close", channel, "-k", "bob").exit_code == 0
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO("".join(vouchers).encode())))
    ran = run("channel", "redeem", "-", "-k", "bob", "--json")
    assert ran.exit_code == 3
    assert [each["code"] for each in ran.json["redeemed"]] == ["OK", "CHANNEL_ENDED"]
    assert ran.json["refused"] == 1
    assert _available(run, "shop", "bob") == 1_000_000_000


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_account_commands_freeze_add_and_close(run: Run) -> None:
    assert run("account", "freeze", "shop", "-k", "bob").exit_code == 0
    show = ("account", "show", "shop", "-k", "bob", "--json")
    assert "FROZEN" in run(*show).json["flags"]
    assert run("account", "unfreeze", "shop", "-k", "bob").exit_code == 0
    account = run(*show).json["account"]
    assert run("account", "add", "bobs", account).exit_code == 0
    assert run("account", "close", "bobs", "-k", "bob").exit_code == 0
    assert run(*show).json["flags"] == ["CLOSED"]
    assert run("account", "show", "ab" * 16, "-k", "bob").exit_code == 1


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_unreadable_account_error_includes_advice(run: Run) -> None:
    foreign = run("account", "show", "till", "-k", "bob")
    absent = run("account", "show", "ab" * 16, "-k", "bob")
    assert (foreign.exit_code, absent.exit_code) == (1, 1)
    assert "use one of the owner's keys: -k NAME" in foreign.err
    assert len(foreign.err) == len(absent.err)
    operator = run("account", "show", "till", "-k", "operator", "--json")
    assert operator.json["error"]["code"] == "ACCESS_DENIED"
    assert "a key of scope OPERATE cannot read accounts" in operator.err


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_foreign_account_unit_comes_from_address_book_or_arguments(run, tmp_path) -> None:
    opened = run("account", "open", "--unit", "USD", "--name", "bobs", "-k", "bob", "--json")
    account = opened.json["account"]
    book = tmp_path / FILE_NAME
    content = json.loads(book.read_text())
    del content["accounts"]["bobs"]
    book.write_text(json.dumps(content))
    assert run("account", "add", "bobs", account, "-k", "alice").exit_code == 0
    assert run("issue", "bobs", "5 USD", "-k", "alice").out.startswith("envelope")
    ran = run("credit", "bobs", "0", "-k", "alice")
    assert (ran.exit_code, "Specify the unit" in ran.err) == (2, True)
    assert run("account", "add", "bobs", account, "--unit", "USD").exit_code == 0
    assert run("credit", "bobs", "0", "-k", "alice").exit_code == 0
    assert run("issue", "bobs", "5", "USD", "-k", "alice").exit_code == 0
    assert run("account", "add", "bobs", account, "--unit", "nonsense").exit_code == 2


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_issuer_can_burn_own_funds_and_extend_credit(run: Run) -> None:
    ran = run("burn", "till", "40 USD", "-k", "alice")
    assert (ran.exit_code, "Burned 40.00 USD of till" in ran.out) == (0, True), ran.out
    assert run("burn", "till", "61 USD", "-k", "alice").exit_code == 3
    assert run("burn", "shop", "1 USD", "-k", "alice").exit_code == 3
    ran = run("credit", "shop", "5 USD", "-k", "alice")
    assert (ran.exit_code, "shop may go 5.00 USD below zero" in ran.out) == (0, True), ran.out
    assert run("transfer", "shop", "till", "3 USD", "-k", "bob").exit_code == 0
    assert "credit limit" in run("account", "show", "shop", "-k", "bob").out
    ran = run("credit", "shop", "2 USD", "-k", "alice")
    assert (ran.exit_code, "owes more" in ran.err) == (3, True)
    assert run("credit", "shop", "3 USD", "-k", "alice", "--json").json["amount"] == "3000000000"


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_new_principals_key_file_records_the_principal(run: Run, tmp_path: Path) -> None:
    ran = run("principal", "new", "carol", "--type", "service", "--json")
    held = read_key_file(tmp_path / "keys" / "carol.key")
    assert held.principal is not None
    assert ran.json["principal"] == held.principal.hex()
    assert run("principal", "new", "carol").exit_code == 3  # the key is registered already
    assert run("principal", "add", "dave", "ab" * 16).exit_code == 0
    assert run("unit", "new", "X", "--issuer", "dave").exit_code == 3


@pytest.mark.thorough
def test_status_shows_all_nodes(market: FakeCluster, run: Run) -> None:
    blocking_calls.run(market.nodes[2].stop())
    ran = run("status")
    assert ran.exit_code == 0
    assert ran.out.splitlines()[-1] == "2 of 3 nodes respond, node 1 leads."
    assert "kept for 1 day" in ran.out
    nodes = run("status", "--digest", "--json").json["nodes"]
    assert nodes[0]["state_digest"] == nodes[1]["state_digest"]
    assert nodes[2]["error"] == "CONNECTION_FAILED"
    blocking_calls.run(market.nodes[0].stop())
    assert "1 of 3 nodes respond, node 1 is their leader." in run("status").out


@pytest.mark.thorough
def test_audit_reports_conflicting_signed_logs(tmp_path: Path) -> None:
    files = [tmp_path / name for name in ("one", "same", "other")]
    for file, root in zip(files, (b"\x01", b"\x01", b"\x02"), strict=True):
        file.write_text(note((5, root * 32)).encode())
    history = History.from_genesis(GENESIS)
    assert signed_roots(read_signed(files[:2], history)) == {5: b"\x01" * 32}
    with pytest.raises(CommandFailed, match="nodes have signed two conflicting logs"):
        signed_roots(read_signed(files, history))


@pytest.mark.thorough
def test_key_new_and_genesis_new_work_in_an_empty_directory(run: Run) -> None:
    assert run("key", "new", "op.key").exit_code == 0
    assert run("key", "new", "op.key").exit_code == 6
    shown = run("key", "show", "op.key", "--json").json
    assert shown["principal"] is None
    assert "seed" not in shown
    line = run(
        "node", "keys", "node-1", "--raft-id", "1", "--authority", "authority", "--json"
    ).json["node"]
    arguments = ("--operator", "op.key", "--node", line, "--origin", "example.org/x")
    made = run("genesis", "new", "genesis.bin", *arguments, "--json").json
    assert made["operators"] == [shown["public_key"]]
    assert run("genesis", "show", "genesis.bin", "--json").json == made
    assert made["rules_version"] == 5
    assert run("genesis", "policy", "genesis.bin").out.endswith("quorum nodes\n")
    assert run("genesis", "policy", "genesis.bin", "--quorum", "2").exit_code == 2
    assert run("genesis", "new", "genesis.bin", *arguments).exit_code == 6
    assert run("genesis", "new", "other.bin", *arguments, "--quorum", "2").exit_code == 2
    ran = run("node", "init", "node-1", "--raft-id", "1", "--genesis", "genesis.bin")
    assert ran.exit_code == 0, ran.err
    assert (
        run("node", "init", "node-1", "--raft-id", "1", "--genesis", "genesis.bin").exit_code == 1
    )
    certificate = Path("node-1/identity/node.pem")
    before = certificate.read_bytes()
    again = run("node", "keys", "node-1", "--raft-id", "1", "--authority", "authority")
    assert "`tallystick node renew`" in again.err
    renewed = run("node", "renew", "node-1", "--authority", "authority", "--json").json
    assert [each["file"] for each in renewed["certificates"]] == [str(certificate)]
    assert certificate.read_bytes() != before
    assert transport_identity(certificate.read_bytes()) == transport_identity(before)
    assert run("node", "renew", "node-2", "--authority", "authority").exit_code == 1
    assert run("node", "renew", "genesis.bin", "--authority", "authority").exit_code == 1
    assert run("node", "run", "nowhere").exit_code == 1
    added = run("node", "init", "node-4", "--raft-id", "4", "--genesis", "genesis.bin")
    assert "joins with `tallystick node request`" in added.err
