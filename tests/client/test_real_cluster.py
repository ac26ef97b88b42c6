"""The SDK against three node processes with mutual TLS, one of which is killed."""

import asyncio
import json
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest
from tests.client.real_cluster import layout
from tests.client.whole_command import output_of, run
from tests.cluster.readme import FIRST_OUTPUT, readme_program

from tallystick import (
    AsyncClient,
    Client,
    Draft,
    HistoryFilter,
    Presence,
    Receipt,
    Signer,
    SigningKey,
    Stored,
    Voucher,
    errors,
)
from tallystick.environment import Environment
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import kill_node, start_node, wait_ready
from tallystick_ledger.ids import AccountId
from tallystick_ledger.records import Scope, Transfer

__all__ = ["layout"]  # fixtures

pytestmark = pytest.mark.cluster

ALICE, BOB = SigningKey(b"\x51" * 32), SigningKey(b"\x52" * 32)


@pytest.fixture(scope="module")
def accounts(layout: ClusterLayout) -> tuple[Signer, Signer, AccountId, AccountId]:
    with Client.from_profile(layout.directory) as operator:
        alice = Signer(ALICE, operator.principals.register(ALICE).id)
        bob = Signer(BOB, operator.principals.register(BOB).id)
        unit = operator.units.create("CREDIT", 0, alice.principal).id
        till = operator.accounts.open(unit, signer=alice).id
        shop = operator.accounts.open(unit, signer=bob).id
        operator.units.issue(unit, till, 1_000_000, signer=alice)
    return alice, bob, till, shop


Accounts = tuple[Signer, Signer, AccountId, AccountId]


def test_issuer_can_issue_lend_and_burn(layout: ClusterLayout, accounts: Accounts) -> None:
    alice, bob, till, shop = accounts
    with Client.from_profile(layout.directory, key=alice) as client:
        row = client.accounts.get(till)
        assert row is not None
        unit = row.unit
        own = client.accounts.open(unit, signer=bob).id
        client.units.set_credit_limit(unit, own, 100)
        client.payments.transfer(own, till, 60, signer=bob)
        assert client.accounts.balance(own, signer=bob) == 40  # what it can still spend
        with pytest.raises(errors.CreditInUse):
            client.units.set_credit_limit(unit, own, 59)
        with pytest.raises(errors.InsufficientFunds):
            client.payments.transfer(own, till, 41, signer=bob)
        before = client.accounts.balance(till)
        client.units.burn(unit, till, 60)
        assert client.accounts.balance(till) == before - 60
        with pytest.raises(errors.AccountNotFound):
            client.units.burn(unit, shop, 1)
        with pytest.raises(errors.UnitNotFound):
            client.units.burn(unit, own, 1, signer=bob)


def test_hold_is_reserved_captured_and_released(layout: ClusterLayout, accounts: Accounts) -> None:
    alice, bob, till, shop = accounts
    with Client.from_profile(layout.directory, key=alice) as client:
        before = client.accounts.balance(shop, signer=bob)
        with client.holds.reserve(till, shop, 1_000, payee=bob) as hold:
            hold.capture(400)
            hold.extend(500, expires_in_s=90)
            hold.capture(1_400)
        assert client.accounts.balance(shop, signer=bob) == before + 1_400
        many = client.payments.transfer_many(till * 20_000, shop * 20_000, [1] * 20_000)
        assert all(receipt.ok for receipt in many)
        assert client.accounts.balance(shop, signer=bob) == before + 21_400


def test_open_holds_are_listed_with_their_age(layout: ClusterLayout, accounts: Accounts) -> None:
    alice, bob, till, shop = accounts
    with Client.from_profile(layout.directory, key=alice) as client:
        assert client.holds.list_open(till) == []
        first = client.holds.reserve(till, shop, 700, expires_in_s=300)
        ended = client.holds.reserve(till, shop, 50, payee=bob)
        second = client.holds.reserve(till, shop, 40, payee=bob)
        ended.release()
        second.capture(15)
        rows = client.holds.list_open(till)
        assert [(row.hold, row.rest) for row in rows] == [(first.id, 700), (second.id, 25)]
        assert client.holds.list_open(shop, signer=bob) == rows  # the payee sees them too
        with pytest.raises(LookupError):
            client.holds.list_open(shop)
        key = layout.directory / "keys" / "alice-lists.key"
        write_key_file(key, new_key_file(ALICE.seed, "alice", alice.principal))
        options = ("-p", layout.directory, "-k", key, "--json")
        listed = json.loads(output_of("hold", "list", till.hex(), *options))["holds"]
        assert [hold["rest"] for hold in listed] == ["700", "25"]
        assert 0 <= listed[0]["age_s"] < 120
        assert 180 < listed[0]["expires_in_s"] <= 300
        for hold in (first, second):
            hold.release(signer=bob)


def test_channel_is_opened_redeemed_and_closed(layout: ClusterLayout, accounts: Accounts) -> None:
    alice, bob, till, shop = accounts
    with (
        Client.from_profile(layout.directory, key=alice) as payer,
        Client.from_profile(layout.directory, key=bob) as payee,
    ):
        had, before = payer.accounts.balance(till), payee.accounts.balance(shop)
        channel = payer.channels.open(till, shop, 1_000, SigningKey(b"\x54" * 32), add_key=True)
        handed_over = [channel.voucher(amount).hex() for amount in (200, 500, 700)]
        received = [Voucher.from_hex(text) for text in handed_over]
        (row,) = payee.channels.get([channel.id])
        assert row is not None
        assert (row.payee_account, row.rest) == (shop, 1_000)
        for voucher in received:
            voucher.verify(row.key)
        payee.channels.redeem(received[-1])
        assert payee.accounts.balance(shop) == before + 700
        forged = Voucher.sign(SigningKey(b"\x55" * 32), payer.ledger_id, channel.id, 900)
        with pytest.raises(errors.InvalidVoucher):
            forged.verify(channel.key.public_key)
        with pytest.raises(errors.BadVoucher):
            payee.channels.redeem(forged)
        with pytest.raises(errors.VoucherLowered):
            payee.channels.redeem(received[0])
        above = channel.voucher(1_200)
        payee.channels.redeem(above)
        assert payee.accounts.balance(shop) == before + 1_000
        with pytest.raises(errors.ChannelExhausted):
            payee.channels.redeem(channel.voucher(1_300))
        payer.channels.top_up(channel.id, 500)
        (again,) = payee.channels.redeem_many([received[0], above, received[1]])
        assert again.ok
        assert payee.accounts.balance(shop) == before + 1_200
        assert payer.accounts.balance(till) == had - 1_500
        payee.channels.close(channel.id)
        assert payer.accounts.balance(till) == had - 1_200
        with pytest.raises(errors.ChannelEnded):
            payee.channels.redeem(channel.voucher(1_300))


def test_mixed_outcomes_in_a_batch_match_their_envelopes(
    layout: ClusterLayout, accounts: Accounts
) -> None:
    """Each outcome in a node's response is matched to the right envelope."""
    alice, bob, till, shop = accounts
    with Client.from_profile(layout.directory, key=alice) as client:

        def payment(*amounts: int, signer: Signer = alice) -> Stored:
            draft = client.draft(signer)
            for amount in amounts:
                draft.add(Transfer(till, shop, amount))
            return draft.seal()

        before = client.accounts.balance(shop, signer=bob)
        first, stranger = payment(1), Signer(SigningKey(b"\x53" * 32), alice.principal)
        receipt = client.submit(first)
        outcomes = client.submit_many(
            [
                payment(2, 10**9, 3),
                first,
                payment(4, signer=bob),
                payment(5, signer=stranger),
                payment(6),
            ]
        )
        mixed, duplicate, foreign, unknown, plain = outcomes
        assert isinstance(mixed, Receipt)
        assert [result.code.name for result in mixed.results] == ["OK", "INSUFFICIENT_FUNDS", "OK"]
        assert isinstance(duplicate, Receipt)
        assert (duplicate.sequence, duplicate.ok) == (receipt.sequence, True)
        assert duplicate.duplicate
        assert isinstance(foreign, Receipt)
        assert [result.code.name for result in foreign.results] == ["DEBIT_NOT_FOUND"]
        assert isinstance(unknown, errors.UnknownKey)
        assert isinstance(plain, Receipt)
        assert plain.ok
        assert client.accounts.balance(shop, signer=bob) == before + 1 + 2 + 3 + 6


def test_unsent_envelope_resolves_to_not_yet_or_never(
    layout: ClusterLayout, accounts: Accounts
) -> None:
    alice, _, till, shop = accounts
    with Client.from_profile(layout.directory, key=alice) as client:
        new = client.draft()
        new.add(Transfer(till, shop, 1))
        assert client.resolve(new.seal()).presence is Presence.NOT_YET
        receipt = client.submit(new.seal())
        found = client.resolve(new.seal())
        assert found.receipt == receipt
        eleven_minutes_ns = 660_000_000_000
        old = Draft(
            client.ledger_id,
            alice,
            60,
            Environment(now_ns=lambda: time.time_ns() - eleven_minutes_ns),
        )
        old.add(Transfer(till, shop, 1))
        assert client.resolve(old.seal()).presence is Presence.NEVER
        with pytest.raises(errors.TooLate):
            client.submit(old.seal())


def test_client_with_a_slow_clock_can_pay(layout: ClusterLayout, accounts: Accounts) -> None:
    """The nodes agree on a later time, and the SDK uses it."""
    alice, bob, till, shop = accounts
    slow = Environment(now_ns=lambda: time.time_ns() - 3_600_000_000_000)
    with Client.from_profile(layout.directory, key=bob) as payee:
        before = payee.accounts.balance(shop)
        with Client(
            layout.endpoints,
            layout.genesis,
            tls=layout.ca_pem,
            signer=alice,
            read_key=payee.signer,
            surroundings=slow,
        ) as client:
            client.payments.transfer(till, shop, 3, idempotency_key=time.time_ns())
        assert payee.accounts.balance(shop) == before + 3


@pytest.mark.extended
def test_the_example_of_the_readme_runs_twice(tmp_path: Path) -> None:
    with readme_program(tmp_path) as program:
        for expected in (FIRST_OUTPUT, "Earned: 15.00 USD\n"):
            assert subprocess.check_output([sys.executable, "-c", program], text=True) == expected


@pytest.mark.thorough
def test_audit_log_lists_account_reads_from_all_nodes(
    layout: ClusterLayout, accounts: Accounts, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, _, till, shop = accounts
    auditor = SigningKey(b"\x53" * 32)
    with Client.from_profile(layout.directory) as operator:
        operator.keys.add(auditor, Scope.AUDIT)
    for endpoint in layout.endpoints:
        with Client([endpoint], layout.genesis, tls=layout.ca_pem, read_key=auditor) as client:
            assert client.accounts.get_many([shop]) != [None]
            assert client.accounts.get_many([till]) != [None]
    endpoints = ",".join(("127.0.0.1:9", *layout.endpoints))
    monkeypatch.setenv("TALLYSTICK_ENDPOINTS", endpoints)  # nothing listens on the first endpoint
    profile = ("-p", layout.directory)
    about_shop = ("trail", "reads", "-a", shop.hex(), *profile)
    found = json.loads(output_of(*about_shop, "--json"))
    assert sorted(each["node"] for each in found["reads"]) == [1, 2, 3]
    assert {each["key"] for each in found["reads"]} == {auditor.public_key.hex()}
    assert [each["error"] for each in found["nodes"] if "error" in each] == ["CONNECTION_FAILED"]
    as_text = output_of(*about_shop)
    assert as_text.count("GetAccounts\tanswered") == 3
    assert "Reads served by 127.0.0.1:9 are missing" in as_text.splitlines()[-1]
    acts = output_of("trail", "operators", "--oldest", *profile)
    first, *_, last, count = acts.splitlines()
    assert first.split("\t")[4:6] == ["PRINCIPAL", "OK"]
    assert "added key" in last
    assert count.endswith(" records.")


def test_auditor_can_read_any_accounts_history(layout: ClusterLayout, accounts: Accounts) -> None:
    alice, bob, till, shop = accounts
    auditor = SigningKey(b"\x56" * 32)
    with Client.from_profile(layout.directory) as client:
        first = client.keys.add(auditor, Scope.AUDIT)
        with client.holds.reserve(till, shop, 20, signer=alice, payee=bob) as hold:
            hold.capture(5)
        with pytest.raises(errors.InsufficientFunds):
            client.payments.transfer(till, shop, 10**12, signer=alice)
        last = client.payments.transfer(till, shop, 6, signer=alice).sequence
        assert next(iter(client.history.of_ledger(signer=auditor))).sequence == 1
        whole = list(client.history.of_ledger(first.sequence, signer=auditor))
        assert [record.sequence for record in whole] == sorted({each.sequence for each in whole})
        assert (whole[0].sequence, whole[-1].sequence >= last) == (first.sequence, True)
        wanted = HistoryFilter(since_ns=whole[0].timestamp_ns)
        for account in (till, shop):  # must match each account's own history
            own = {
                each.sequence: each
                for each in client.history(account, wanted=wanted, with_conts=True, signer=auditor)
            }
            assert len(own) >= 4
            ours = {each.sequence: each for each in whole if each.sequence in own}
            assert ours.keys() == own.keys()
            for sequence, record in own.items():
                effects = tuple(
                    effect
                    for effect in ours[sequence].effects
                    if account in {effect.debit_account, effect.credit_account}
                )
                whose = record.hold_expired  # there it covers any hold, here only the account's
                assert ours[sequence].hold_expired >= whose
                assert replace(ours[sequence], effects=effects, hold_expired=whose) == record
        ending = list(client.history.of_ledger(last, signer=auditor))
        assert ending[0].sequence == last
        with pytest.raises(errors.AccessDenied):
            next(iter(client.history.of_ledger(signer=alice)))
        with pytest.raises(errors.InvalidArgument):
            next(iter(client.history.of_ledger(0, signer=auditor)))


@pytest.mark.thorough  # test_first_payment.py also verifies a receipt
def test_a_record_is_proved_by_all_nodes_and_checked_offline(
    layout: ClusterLayout, accounts: Accounts, tmp_path: Path
) -> None:
    alice, bob, till, shop = accounts
    with Client.from_profile(layout.directory, key=alice) as client:
        paid = client.payments.transfer(till, shop, 7)
        receipt = client.proofs.receipt(shop, paid.sequence, signer=bob)
        assert receipt is not None
        assert client.genesis is not None
        assert receipt.verify(client.genesis).cosigners == {1, 2, 3}
    key, file = tmp_path / "alice.key", tmp_path / "paid.tlog-proof"
    write_key_file(key, new_key_file(ALICE.seed, "alice", alice.principal))

    options = ["-p", str(layout.directory), "-k", str(key)]
    got = run("receipt", till.hex(), str(paid.sequence), "-o", str(file), *options)
    assert got.exit_code == 0, got.err
    assert "cosigned by 3 of 3 nodes" in got.out
    genesis = ["--genesis", str(layout.directory / "genesis.bin")]
    checked = run("verify", str(file), *genesis, "--json")
    assert checked.exit_code == 0, checked.err
    said = json.loads(checked.out)
    assert (said["kind"], said["fields"]["amount"], said["cosigners"]) == ("TRANSFER", 7, [1, 2, 3])
    file.write_text(file.read_text().replace("index ", "index 1"))
    assert run("verify", str(file), *genesis).exit_code == 1
    assert run("receipt", till.hex(), "1", *options).exit_code == 1  # not a record of this account

    watched, cluster = tmp_path / "log.note", options[:2]
    first = run("checkpoint", str(watched), *cluster)
    assert first.exit_code == 0, first.err
    assert "by 3 of 3 nodes" in first.out
    kept = watched.read_text()
    again = json.loads(run("checkpoint", str(watched), *cluster, "--json").out)
    assert (again["cosigners"], again["tree_size"] > 0) == ([1, 2, 3], True)
    watched.write_text(kept.replace("— ", "* "))
    assert run("checkpoint", str(watched), *cluster).exit_code == 6


async def test_callers_do_not_notice_that_the_leader_is_killed(
    layout: ClusterLayout, accounts: Accounts
) -> None:
    alice, bob, till, shop = accounts
    leader = wait_ready(layout, 60)
    async with AsyncClient.from_profile(layout.directory, key=alice) as client:
        before = await client.accounts.balance(shop, signer=bob)
        paid = 0

        async def caller(count: int) -> None:
            nonlocal paid
            for _ in range(count):
                await client.payments.transfer(till, shop, 1)
                paid += 1

        callers = [asyncio.ensure_future(caller(100)) for _ in range(20)]
        while paid < 200:
            await asyncio.wait(callers, timeout=0.01)
        kill_node(layout, leader)
        await asyncio.gather(*callers)
        assert paid == 2_000
        with pytest.raises(errors.ConnectionFailed, match="of 3 nodes signed the log"):
            await client.proofs.checkpoint(deadline_s=6)
        await client.proofs.checkpoint(quorum=2)
        assert await client.accounts.balance(shop, signer=bob) == before + 2_000
        start_node(layout, leader)
        wait_ready(layout, 60)
        statuses = [
            await client.status(endpoint, with_state_digest=True) for endpoint in layout.endpoints
        ]
        assert {status.ledger_id for status in statuses} == {client.ledger_id}
