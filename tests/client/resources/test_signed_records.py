"""The chosen signer signs exactly what the caller asked for. No option here has its default."""

from dataclasses import replace
from decimal import Decimal

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import raised

import tallystick as ts
from tallystick.base.repeated_requests import is_same_request
from tallystick.transport.nodes import GET_ORDERS
from tallystick_ledger import records as r
from tallystick_ledger.state_rows import OrderRow
from tallystick_proto.v1.ledger_pb2 import GetOrdersResponse

pytestmark = in_memory
A, B, UNIT, PARTY, CARD, MODEL, ITEM, USER = (bytes([n]) * 16 for n in range(1, 9))
KEY = ts.SigningKey(b"k" * 32)
USAGE, ESTIMATED = r.ServedUsage(lines=((ITEM, 3),)), r.CaptureSource.ESTIMATED
GOODWILL = r.CorrectionReason.GOODWILL
PRICED = {"card": CARD, "model": MODEL, "usage": USAGE, "occurred_at_ns": 11}
NOW_NS, SECOND = 10**18, 10**9


class InterceptedError(Exception):
    """Carries an envelope that was about to be sent."""


@pytest.fixture
def client(market, monkeypatch):
    def intercept(unsigned, *_):
        raise InterceptedError(unsigned.envelope)

    connection = market.client._connection
    monkeypatch.setattr(connection.submitter, "begin", intercept)
    monkeypatch.setattr(connection.confirmer, "ledger_now_ns", lambda: NOW_NS)
    return market.client


@pytest.fixture
def signed(market):
    async def record_of(method, *arguments, **options):
        call = method(*arguments, **options, signer=market.payee)
        (envelope,) = (await raised(InterceptedError, call)).args
        assert ts.Stored.from_bytes(envelope).signer == market.payee.public_key
        return r.decode(envelope[256:])

    return record_of


async def test_payments_keep_their_terms_and_idempotency_keys(client, signed):
    payments, units = client.payments, client.units
    metered = PRICED | {"source": ESTIMATED, "end_user": USER, "mandate": ITEM}
    terms = {"cap": 3, "priority": 2, "registrar": USER, "exclusivity": B}
    terms |= {"providers": CARD, "models": MODEL, "regions": ITEM}
    for given, unique in (
        ({"idempotency_key": 9}, True),
        ({"reference": 9, "idempotency_key": 9}, True),
        ({"reference": 9}, False),
    ):
        key = {"reference": 9, "unique": unique}
        for method, kind, arguments, options in (
            (payments.transfer, r.Transfer, (A, B, 5), {}),
            (payments.meter, r.Meter, (A, B, 5), metered),
            (payments.refund, r.Refund, (7, 5, GOODWILL), {"occurred_at_ns": 11}),
            (units.issue, r.Issue, (UNIT, A, 5), {}),
            (units.burn, r.Burn, (UNIT, A, 5), {}),
        ):
            record = await signed(method, *arguments, **options, **given)
            assert record == kind(*arguments, **options, **key)
        record = await signed(payments.transfer, A.hex(), B.hex(), 5, **given)
        assert record == r.Transfer(A, B, 5, **key)
        record = await signed(client.channels.open, A, B, 5, KEY, challenge_s=7_200, **given)
        assert record == r.Channel(A, B, 5, 7_200 * SECOND, KEY.public_key, **key)
        share = {"ends_in_s": 8, "ratio": Decimal("0.25")}
        record = await signed(client.grants.make, A, PARTY, 5, **share, **terms, **given)
        assert record == r.Grant(A, PARTY, 5, NOW_NS + 8 * SECOND, 250_000, **terms, **key)


async def test_each_method_signs_its_own_operation(client, signed):
    units, accounts, netting = client.units, client.accounts, client.netting
    succession, suspension = r.SuccessionOperation, r.SuspendOperation
    for method, arguments, record in (
        (units.set_credit_limit, (UNIT, A, 5), r.CreditLimit(UNIT, A, 5)),
        (units.allow_replacement, (UNIT,), r.Succession(succession.ALLOW, UNIT)),
        (units.consent, (UNIT,), r.Succession(succession.CONSENT, UNIT)),
        (units.retract_consent, (UNIT,), r.Succession(succession.RETRACT, UNIT)),
        (accounts.suspend, (A, "case"), r.Suspend(suspension.SUSPEND, A, "case")),
        (accounts.resume, (A, "case"), r.Suspend(suspension.RESUME, A, "case")),
        (accounts.freeze, (A,), r.Account(r.AccountOperation.FREEZE, account=A)),
        (netting.close_window, (UNIT, 7), r.WindowClose(UNIT, 7)),
        (netting.fail_member, (UNIT, A, 7), r.Fail(UNIT, 7, A)),
        (client.channels.top_up, (ITEM, 5), r.TopUp(ITEM, 5)),
        (client.claims.pay, (ITEM, 5, A), r.PayClaim(r.ClaimOperation.PAY, ITEM, 5, A)),
        (client.mandates.end, (ITEM,), r.MandateEnd(ITEM)),
        (client.keys.kill, (KEY.public_key,), r.Kill(KEY.public_key)),
        (client.keys.delegate, (KEY.public_key, None), r.Delegate(KEY.public_key)),
        (client.orders.withdraw, (7,), r.Withdraw(7)),
    ):
        assert await signed(method, *arguments) == record


async def test_caps_and_expiries_are_signed_as_given(client, signed):
    later_ns, give, extend = NOW_NS + 8 * SECOND, client.mandates.give, client.holds.extend
    for given, cap_each in ((None, 5), (3, 3)):
        record = await signed(give, A, PARTY, 5, expires_in_s=8, cap_each=given, card=CARD)
        assert record == r.Mandate(A, PARTY, 5, cap_each, later_ns, CARD)
    for expiry in ({"expires_in_s": 8}, {"expires_at_ns": later_ns}):
        record = await signed(extend, ITEM, 5, under_mandate=True, **expiry)
        assert record == r.Extend(ITEM, 5, later_ns, is_mandated=True)
    record = await signed(client.disputes.open, 7, 5, GOODWILL, answer_within_s=8)
    assert record == r.Dispute(7, 5, GOODWILL, later_ns)
    assert await signed(client.payments.reprice, 7, 5, **PRICED) == r.Reprice(7, 5, **PRICED)
    record = await signed(client.grants.relate, B, A, related=False)
    assert record == r.Relation(r.RelationOperation.END, A, B)


async def test_keys_get_their_owner_scope_and_expiry(market, client, signed):
    keys, owner, month_ns = client.keys, market.payee.principal, 30 * 86_400 * SECOND
    added = await signed(keys.add, KEY, r.Scope.READ, until_ns=11)
    assert (added.principal, added.scope, added.until_ns) == (owner, r.Scope.READ, 11)
    rotated = await signed(keys.rotate, KEY, overlap_until_ns=12)
    assert rotated == replace(added, operation=r.KeyOperation.ROTATE, scope=None, until_ns=12)
    recovery = await signed(keys.recover, KEY, delay_ns=month_ns)
    assert recovery == r.Recover(KEY.public_key, added.possession, owner, month_ns)
    for given, whose in ((None, owner), (PARTY, PARTY)):
        assert (await signed(keys.revoke, KEY.public_key, principal=given)).principal == whose
    service = r.PrincipalType.SERVICE
    assert (await signed(client.principals.register, KEY, service)).principal_type is service


async def test_limits_keep_their_subject_and_window(client, signed):
    for target, ids, subject in (
        ("key", [KEY.public_key], KEY.public_key),
        ("account", [A], A + bytes(16)),
        ("principal", [PARTY], PARTY + bytes(16)),
        ("payee", [B, A], B + A),
    ):
        of = getattr(ts.LimitOf, target)(*map(bytes.hex, ids))
        for name in ["HELD"] if target == "payee" else ["DAY", "MONTH", "TOTAL"]:
            window = r.LimitWindow[name]
            limit = r.Limit(r.LimitTarget[target.upper()], window, subject, UNIT, 5)
            assert await signed(client.limits.set, of, UNIT, 5, window) == limit
            ended = replace(limit, amount=0, operation=r.LimitOperation.END)
            assert await signed(client.limits.end, of, UNIT, window) == ended


async def test_a_repeated_request_may_differ_only_in_what_the_client_computes():
    first = r.Meter(A, B, 5, **PRICED)
    assert is_same_request(first, replace(first, occurred_at_ns=12))
    changes = dict.fromkeys(("payer_account", "payee_account", "card", "model", "end_user"), USER)
    changes |= {"amount": 6, "usage": r.ServedUsage(lines=((ITEM, 4),))}
    for name, value in changes.items():
        assert not is_same_request(first, replace(first, **{name: value})), name
    assert not is_same_request(r.Issue(UNIT, A, 5), r.Burn(UNIT, A, 5))


async def test_only_the_reviewed_proposal_is_signed_and_only_if_two_nodes_show_it(
    network, client, signed
):
    def showing(record):
        row = bytearray(OrderRow.LAYOUT.size)
        for name, value in (("proposed_at", 7), ("timestamp_ns", 2 * NOW_NS)):
            row[OrderRow.LAYOUT.slice_of(name)] = value.to_bytes(8, "little")
        order = {"row": bytes(row), "record": record.encode(b"n" * record.nonce_bytes)}
        return GetOrdersResponse(orders=[order])

    reviewed, other = r.Ceiling(UNIT, 5, 1), r.Ceiling(UNIT, 6, 1)
    network.script(GET_ORDERS, *map(showing, (other, reviewed, reviewed)))
    await raised(ts.InvalidArgument, client.orders.sign(7))
    (order,) = await client.orders()
    for name in (7, order, order.name):
        assert await signed(client.orders.sign, name) == reviewed
    network.script(GET_ORDERS, *[showing(other)] * 3)
    await raised(ts.ProtocolError, client.orders.sign(7))
    await client.orders()
    for name in (order, order.name):
        await raised(ts.ProtocolError, client.orders.sign(name))
