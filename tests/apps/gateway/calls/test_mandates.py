"""The rules for renewals, restores and log lines that need no ledger."""

import json
import logging
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.gateway.prepared_database import copy_empty_database

from tallystick import (
    Code,
    ConfigurationError,
    Kind,
    MandateRow,
    ProtocolError,
    Receipt,
    RecordRefused,
)
from tallystick.reading.cursors import Cursor, Restore, combine
from tallystick.renewals.expiries import Expiry, mandate_expiry
from tallystick.statements.commission import Position, Totals
from tallystick_gateway import ApiKeys
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.calls.mandates import (
    MandateRenewals,
    find_renewal,
    find_repeat,
    received_mandates,
)
from tallystick_gateway.hub.commission_progress import CommissionCursor
from tallystick_gateway.monitoring.expiry_scan import ExpiryKind
from tallystick_gateway.monitoring.watchdog import MAX_LISTED, CheckResults
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store.providers import ProviderFile, ProviderStore
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.time_zones import DAY_NS

CONTROLS = "\n\r\x1b\x85\x9b\u2028\u202e\u2066"


def mandate(number, **changes):
    row = MandateRow(bytes([number]) * 16, *[bytes(16)] * 3, 100, 10, 0, 400 * DAY_NS, number, 0)
    return replace(row, **changes)


def renewal(number, of):
    return mandate(number, expires_at_ns=400 * DAY_NS + int.from_bytes(mandate(of).mandate) % 10**9)


def test_renewals_are_followed_without_the_first_mandates_row():
    given = [renewal(8, of=5), mandate(6), renewal(5, of=1), renewal(9, of=2)]
    assert find_renewal(mandate(1).mandate, given) == given[0]
    assert find_renewal(mandate(6).mandate, given) is None


@pytest.mark.parametrize(
    ("old", "given", "uses", "chosen"),
    [
        pytest.param(mandate(3), [mandate(6), mandate(5), mandate(2)], {}, [5, 6], id="later"),
        pytest.param(mandate(1), [mandate(5, cap=999)], {}, [], id="other cap"),
        pytest.param(mandate(1), [mandate(5, card=b"c" * 16)], {}, [], id="other card"),
        pytest.param(mandate(1, ended_at_ns=4), [mandate(5)], {}, [], id="cancelled"),
        pytest.param(mandate(1), [mandate(2), mandate(5)], {2: True}, [], id="ambiguous"),
        pytest.param(mandate(1), [mandate(2), mandate(5)], {2: False}, [5], id="a revoked key's"),
        pytest.param(mandate(1), [renewal(5, of=2)], {2: True}, [], id="another key's renewal"),
    ],
)
def test_a_mandate_repeats_another_only_if_that_is_unambiguous(old, given, uses, chosen):
    found = find_repeat(old, given, {mandate(x).mandate: used for x, used in uses.items()}, DAY_NS)
    assert [each.mandate[0] for each in found] == chosen


@pytest.mark.parametrize(
    ("days", "day", "used", "is_due"),
    [
        (400, 369, 75, False),
        (400, 370, 0, True),
        (400, 1, 76, True),
        (28, 20, 0, False),
        (28, 21, 0, True),
    ],
)
def test_a_mandate_is_due_30_days_ahead_or_in_its_last_quarter(days, day, used, is_due):
    row = mandate(0, expires_at_ns=days * DAY_NS, used=used)
    assert bool(mandate_expiry(row, "It").problem(day * DAY_NS)) == is_due


def test_findings_stay_bounded_but_keep_the_earliest_expiry():
    found = CheckResults()
    for second in range(10 * MAX_LISTED, 0, -1):
        problem = ProblemKind.MANDATE_ENDED.of(key=second, provider="lab")
        found.add(ExpiryKind.MANDATE, Expiry(ends_ns=second * 10**9), problem, 0)
    assert (len(found.due[ExpiryKind.MANDATE]), found.ends_s[ExpiryKind.MANDATE]) == (MAX_LISTED, 1)


@pytest.mark.parametrize(
    ("epoch", "expected"),
    [(0, Restore(20, 5)), (10, Restore(20, 9)), (20, None), (15, Restore(20, 0)), (30, None)],
)
def test_restores_since_an_epoch_keep_only_the_common_records(epoch, expected):
    decisions = [Restoration("o", 1, bytes(32), *each) for each in ((5, 10), (9, 20))]
    assert combine(decisions, epoch) == expected


@pytest.mark.parametrize(("kept", "routed"), [(990, 99), (985, 98), (700, 70), (100, 0)])
def test_a_restore_rewinds_the_totals_to_the_last_day_that_it_kept(kept, routed):
    progress = CommissionCursor()
    for day in range(1, 100):
        progress = progress.at(Position(Totals(day, 0, day * DAY_NS), 10 * day, 7, "ab"))
    rewound = CommissionCursor.decode(json.loads(json.dumps(progress.encode()))).rewound(
        Restore(3, kept)
    )
    assert rewound.position == Position(Totals(routed, 0, routed * DAY_NS), 10 * routed)
    assert rewound.epoch == 3


@pytest.mark.parametrize("idle", [Position(), Position(Totals(1, 0, DAY_NS), 10)])
def test_an_idle_provider_resumes_at_the_restore_and_not_at_its_last_sale(idle):
    progress = CommissionCursor(Position(idle.totals, idle.sequence, cursor=Cursor.at(900)))
    progress = progress.at(Position(Totals(2, 0, 200 * DAY_NS), 950, cursor=Cursor.at(951)))
    rewound = CommissionCursor.decode(progress.encode()).rewound(Restore(3, 800)).position
    assert (rewound.totals, rewound.cursor) == (idle.totals, Cursor.at(801, 3))


@pytest.mark.parametrize("name", ["tallystick", "tallystick.gateway", "tallystick.console"])
def test_control_characters_cannot_forge_a_log_line(name, caplog):
    logging.getLogger(name).error("模型 %s", CONTROLS, exc_info=ValueError(CONTROLS))
    first, *traceback = caplog.text.rstrip().split("\n")
    assert first.endswith("模型 " + ascii(CONTROLS)[1:-1])
    assert all(line.startswith("  ") and line.isprintable() for line in traceback)


@pytest.mark.parametrize("control", CONTROLS[3:])
def test_a_provider_with_a_control_character_in_a_model_is_refused(control, tmp_path):
    routes = {f"m{control}": {"upstream": "http://127.0.0.1:1/v1", "max_output": 1}}
    file = ProviderFile(
        name="lab", principal="0" * 32, account="0" * 32, meter_key="0" * 64, routes=routes
    )
    with pytest.raises(ConfigurationError, match="printable"):
        ProviderStore(ApiKeys(tmp_path).database).add(file)


async def test_only_the_mandates_that_the_provider_has_received_are_listed():
    own, others = mandate(1), mandate(2, payee=b"o" * 16)

    async def rows(_, account, **__):
        assert account == b"a" * 16
        for row in (own, others):
            yield row

    assert await received_mandates(SimpleNamespace(rows=rows), PAYEE, b"a" * 16) == [own]


async def test_a_rejected_listing_fails_the_read():
    client = Mock(rows=Mock(side_effect=ProtocolError("no such list")))
    with pytest.raises(ProtocolError):
        await received_mandates(client, PAYEE, b"a" * 16)


END_NS = 10 * DAY_NS
OLD, REPEAT, RENEWAL = mandate(1, expires_at_ns=END_NS), mandate(5), renewal(6, of=1)
CANCELLED, PRESUMED = replace(OLD, ended_at_ns=4), replace(OLD, ended_at_ns=END_NS)
PAYEE = Payee(bytes(16), SimpleNamespace(principal=bytes(16)))


def record(kind, names=0, made=0):
    data, made = bytes([names]) * 24, bytes([made]) * 16
    return SimpleNamespace(kind=kind, data=data, made=made, timestamp_ns=4)


class Ledger:
    """Stands in for the client and the holds. Ann and Bob share `OLD`, and Eve has mandate 2."""

    def __init__(self, directory):
        copy_empty_database(directory)
        self.keys, self.given, self.log, self.time_ns = ApiKeys(directory), [], [], END_NS
        for name, number in {"ann": 1, "bob": 1, "eve": 2}.items():
            self.keys.make(name, Payer(bytes(16), b"p" * 16, mandate=mandate(number).mandate))
        self.rows = Mock(side_effect=lambda *_, **__: self._each(self.given), get=self._get)
        self.history, self.now_ns = lambda *_, **__: self._each(self.log), lambda: self.time_ns
        database = Mock(blocking=self.keys.database, run=AsyncMock(side_effect=lambda x: x()))
        self.renewals = MandateRenewals(self, self, self.keys, database)

    async def _each(self, items):
        for each in items:
            yield each

    async def _get(self, _, ids, **__):
        return [next((x for x in self.given if x.mandate == each), None) for each in ids]

    async def reserve(self, payer, *_, **__):
        if payer.mandate == OLD.mandate:
            raise self.refusals.pop()
        return payer.mandate

    async def update(self, states, name="ann"):
        """Shows the gateway the mandates at each time. Returns the key's mandate and its row."""
        for self.time_ns, self.given in states.items():
            payer, row = await self.renewals.update(self.keys.payer_of(name), PAYEE)
        assert payer == self.keys.payer_of(name)
        return payer.mandate[0], row


SUCCESSORS = {
    "renewed": ({9: [CANCELLED, RENEWAL]}, RENEWAL),
    "renewed to another payee": ({9: [CANCELLED, replace(RENEWAL, payee=b"x" * 16)]}, CANCELLED),
    "repeated early": (
        {END_NS - 906 * 10**9: [OLD, REPEAT]},
        replace(OLD, expires_at_ns=REPEAT.expires_at_ns),
    ),
    "repeated for a shorter time": ({9: [OLD, mandate(5, expires_at_ns=DAY_NS)]}, OLD),
    "too short for another hold": ({END_NS - 904 * 10**9: [OLD, REPEAT]}, REPEAT),
    "the repeat is cancelled": ({END_NS: [OLD, mandate(5, ended_at_ns=6)]}, OLD),
    "the repeat may be for Eve": ({END_NS: [OLD, mandate(2), REPEAT]}, OLD),
    "expired and pruned": ({END_NS + 1: [OLD], END_NS + 2: [REPEAT]}, REPEAT),
    "cancelled and pruned": ({9: [CANCELLED], END_NS: [REPEAT]}, CANCELLED),
    "restored and pruned unseen": ({8: [CANCELLED], 9: [OLD], END_NS: [REPEAT]}, PRESUMED),
    "a restore lost the renewal": ({8: [RENEWAL], 9: [OLD]}, OLD),
    "renewed again after it": ({8: [RENEWAL], 9: [CANCELLED, renewal(7, 1)]}, renewal(7, 1)),
    "the renewal was renewed": ({8: [RENEWAL], 9: [CANCELLED, renewal(7, 6)]}, renewal(7, 6)),
}


@pytest.mark.parametrize(("states", "row"), SUCCESSORS.values(), ids=SUCCESSORS)
async def test_a_key_moves_only_to_a_mandate_that_is_meant_for_it(tmp_path, states, row):
    ledger = Ledger(tmp_path)
    assert await ledger.update(states) == (row.mandate[0], row)
    assert ledger.keys.payer_of("eve").mandate[0] == 2


@pytest.mark.parametrize(("ended", "row"), [(1, CANCELLED), (3, REPEAT)])
async def test_the_log_shows_whether_a_pruned_mandate_was_cancelled(tmp_path, ended, row):
    ledger = Ledger(tmp_path)
    ledger.log = [record(Kind.MANDATE, 1, 5), record(Kind.MANDATE_END, ended)]
    ledger.log.append(record(Kind.MANDATE, made=1))
    assert await ledger.update({8: [REPEAT]}) == (1, None)  # its terms were never seen
    assert await ledger.update({9: [OLD], END_NS: [REPEAT]}) == (row.mandate[0], row)


async def test_keys_that_share_a_mandate_move_when_it_has_ended(tmp_path):
    ledger, later = Ledger(tmp_path), mandate(7, expires_at_ns=800 * DAY_NS)

    def reserve(code, *given):
        ledger.given, ledger.refusals = given, [RecordRefused(code, 0, 0, Receipt(b"", 1, 1, 1))]
        return ledger.renewals.reserve(ledger.keys.payer_of("ann"), PAYEE, None, 1)

    for code, given in ((Code.MANDATE_ENDED, CANCELLED), (Code.MANDATE_EXCEEDED, RENEWAL)):
        with pytest.raises(RecordRefused):
            await reserve(code, given)
    assert await reserve(Code.MANDATE_ENDED, CANCELLED, RENEWAL) == RENEWAL.mandate
    assert await ledger.update({9: [CANCELLED, RENEWAL]}) == (6, RENEWAL)
    assert await ledger.update({401 * DAY_NS: [CANCELLED, RENEWAL, later]}, "bob") == (7, later)


@pytest.mark.parametrize(("pruned", "successor"), [(OLD, RENEWAL), (RENEWAL, OLD)])
async def test_a_renewal_or_its_loss_does_not_wait_for_old_log(tmp_path, pruned, successor):
    ledger = Ledger(tmp_path)
    ledger.history = Mock(side_effect=TimeoutError)
    assert (await ledger.update({8: [pruned], 9: [successor]}))[1] == successor
