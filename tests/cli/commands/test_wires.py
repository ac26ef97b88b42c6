"""The month's end: who wires whom, what is unpaid, and `netting received`."""

import re
import shlex
from decimal import Decimal
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import at_once, cluster, run
from tests.client.cluster_profile import open_market

from tallystick import ArchiveUnavailable, Client
from tallystick.reading.history import RecordPage
from tallystick.texts.address_book import load_book
from tallystick_cli.commands.netting import received as netting_received
from tallystick_cli.support import open_debts

__all__ = ["at_once", "cluster", "run"]

MEMBERS = (
    "principal new house a b c",
    "unit new DUE --issuer house",
    "unit new IOU --issuer house --settled-in DUE",
    "account open a b c --unit DUE,IOU",
    "netting admit IOU a.iou,b.iou,c.iou 500 IOU",
    "credit a.due,b.due,c.due 500 DUE",
    *(f"netting join {name}.iou {name}.due 500 IOU" for name in "abc"),
    "key add audit --scope audit",
)


class Labs:
    """The netting members a, b and c, and their clearing house."""

    def __init__(self, run):
        self._run = run

    def do(self, *lines):
        for line in lines:
            ran = self._run(*shlex.split(line))
            assert ran.exit_code == 0, ran.err
        return ran

    def refused(self, line, exit_code=2):
        before = self.balances()
        ran = self._run(*shlex.split(line))
        assert (ran.exit_code, self.balances()) == (exit_code, before), ran.out
        return ran.err

    def settle(self, *debts):
        """Runs up debts such as "b a 5", in which b owes a, and settles them."""
        with Client.from_profile(key="house") as house:
            for debtor, creditor, amount in map(str.split, debts):
                with Client.from_profile(key=debtor) as client:
                    steps = int(Decimal(amount) * 10**9)
                    client.payments.transfer(f"{debtor}.iou", f"{creditor}.iou", steps)
            house.netting.close_window("IOU")
        return self.do("netting settle IOU -k house").out

    def balances(self):
        with Client.from_profile(key="audit") as client:
            rows = client.accounts.get_many(["a.due", "b.due", "c.due"])
        return [Decimal(row.balance) / 10**9 for row in rows]

    def unpaid(self, key):
        return re.findall(r"(?m)^unpaid +(.*)", self.do(f"netting show IOU -k {key}").out)


@pytest.fixture
def labs(cluster, run, tmp_path):
    open_market(cluster, run, tmp_path, __name__, MEMBERS)
    return Labs(run)


def received(recipient, amount, sender, reference="ref-1"):
    return (
        f"netting received {recipient}.due {amount} DUE --from {sender}.due --reference {reference}"
    )


def test_partial_wires_reduce_a_debt_and_a_repeat_reports_the_first(labs):
    labs.settle("b a 61")
    first = labs.do(f"{received('a', 24, 'b')} --json").json
    assert (first["open"], first["replayed"]) == ("37000000000", False)
    assert "nothing is open between" in labs.do(received("a", 37, "b", "ref-2")).out
    repeat = labs.do(f"{received('a', 24, 'b')} --json").json
    assert repeat == first | {"open": "0", "replayed": True}
    assert labs.balances() == [0, 0, 0]


def test_a_refunded_record_is_not_reported_as_the_wire(labs):
    labs.settle("b a 61")
    sequence = labs.do(f"{received('a', 24, 'b')} --json").json["sequence"]
    labs.do(f"refund {sequence} 24 DUE -k b")
    assert "use a new reference" in labs.refused(received("a", 24, "b"))


def test_a_refunded_record_of_another_amount_is_not_to_be_refunded_again(labs):
    labs.settle("b a 61")
    sequence = labs.do(f"{received('a', 42, 'b')} --json").json["sequence"]
    labs.do(f"refund {sequence} 42 DUE -k b")
    refusal = labs.refused(received("a", 24, "b"))
    assert "To record the wire again, use a new reference" in refusal
    assert "tallystick refund" not in refusal


def test_a_transfer_without_a_settlement_is_marked_as_no_debt(labs):
    labs.do("issue c.due 100 DUE", "transfer c.due a.due 100 DUE")
    labs.settle("b a 5")
    notes = re.findall(r"(\S+ and \S+) have made only", labs.do("netting show IOU -k a").out)
    assert notes == ["a.due and c.due"]


def test_a_reference_belongs_to_one_wire(labs):
    labs.settle("b a 61", "c a 30")
    labs.do(received("a", 24, "b"))
    for other in (received("a", "24.01", "b"), received("a", 24, "c")):
        assert "already has this reference, for 24.00 DUE from b.due" in labs.refused(other)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (received("b", 61, "a"), "a.due owes you nothing: b.due owes a.due 61.00 DUE"),
        (received("b", 5, "a"), "Open for you: nothing"),
        (received("a", 5, "c"), "Open for you: b.due owes a.due 61.00 DUE"),
        (received("a", "61.000000001", "b"), "more than is open"),
        (received("a", 0, "b"), "A wire of zero"),
        (f"{received('a', 61, 'b')} -k b", "does not own a.due"),
        (f"{received('a', 61, 'b')} -k audit", "does not own a.due"),
        (received("a", 61, "b").replace(" DUE", ""), "has no unit"),
        (received("a", 61, "b").replace("DUE", "IOU"), "holds DUE, not IOU"),
        (received("a", 61, "b").replace("DUE", "USD"), "as in 12.50 DUE"),
        (received("a", 61, "b").replace("b.due", "b.iou"), "b.iou does not hold DUE"),
        (received("a", 62, "b").replace("b.due", "b"), "b.due owes a.due 61.00 DUE"),
        ("netting received a.iou 61 IOU --from b.iou --reference r", "No netting window"),
        (received("a", 61, "b", "0"), "Invalid idempotency key"),
        (received("a", 61, "B"), "same case. Open for you: b.due owes a.due 61.00 DUE."),
    ],
)
def test_a_wire_that_is_not_owed_is_refused(labs, line, said):
    labs.settle("b a 61")
    assert said in labs.refused(line)


@pytest.mark.parametrize(("credit", "left"), [(500, "-0.0023502"), (0, "0")])
def test_a_wire_may_be_rounded_up_to_a_cent(labs, credit, left):
    labs.do(f"credit a.due {credit} DUE")
    assert "b.due to a.due: 69.12 DUE (exactly 69.1176498 DUE)" in labs.settle("b a 69.1176498")
    labs.refused(received("a", "69.13", "b"))
    labs.do(received("a", "69.12", "b"))
    assert "Already recorded" in labs.do(received("a", "69.12", "b")).out
    assert labs.balances()[0] == Decimal(left)


def test_admission_in_the_settlement_unit_grants_no_credit(labs):
    assert "Deferred unit DUE not found" in labs.refused("netting admit DUE a.due 900 DUE", 1)


def test_the_debtors_own_transfer_prints_the_debt_and_can_be_undone(labs):
    labs.settle("b a 61")
    said = labs.do("transfer b.due a.due 61 DUE").out
    assert "b.due now owes 122.00 DUE in total" in said
    assert "Now b.due owes a.due 122.00 DUE" in said
    labs.do(re.search("`tallystick (refund .*?)`", said)[1])
    assert labs.unpaid("a") == ["b.due owes a.due 61.00 DUE"]
    assert "owes" not in labs.do("transfer a.due b.due 61 DUE").out


@pytest.mark.extended
def test_a_deeper_debt_is_printed_also_if_the_balance_is_positive(labs):
    labs.settle("b a 5")
    labs.settle("c b 50")
    (note,) = labs.do("transfer b.due a.due 5 DUE --json").json["notes"]
    assert note.startswith("Now b.due owes a.due 10.00 DUE.")
    Path("pay.csv").write_text("key,payee,amount\nfirst,a.due,41.00\n")
    assert "now owes 1.00 DUE" in labs.do("transfer b.due --file pay.csv --yes").err


@pytest.mark.thorough
def test_each_party_sees_the_unpaid_debts_that_it_may(labs):
    wires = re.findall(r"(?m)^wire +(.*)", labs.settle("b a 50", "b c 40"))
    assert wires == ["b.due to a.due: 50.00 DUE", "b.due to c.due: 40.00 DUE"]
    labs.settle("a b 8")
    to_a, to_c = "b.due owes a.due 42.00 DUE", "b.due owes c.due 40.00 DUE"
    assert (labs.unpaid("a"), labs.unpaid("c")) == ([to_a], [to_c])
    assert labs.unpaid("b") == labs.unpaid("audit") == [to_a, to_c]
    (hidden,) = labs.unpaid("house")
    assert (hidden.startswith("hidden for"), "DUE" in hidden) == (True, False)
    shown = labs.do("netting show IOU -k house --json").json["settlement_accounts"]
    assert [each["balance"] for each in shown] == [None] * 3


@pytest.mark.extended
def test_wires_recorded_by_the_balances_leave_a_circle_that_can_be_cleared(labs):
    labs.settle("b a 5")
    labs.settle("c b 5")
    labs.do("transfer a.due c.due 5 DUE --idempotency-key old-1")  # c has wired to a
    circle = [f"{x}.due owes {y}.due 5.00 DUE" for x, y in ("ac", "ba", "cb")]
    assert (labs.unpaid("audit"), labs.balances()) == (circle, [0, 0, 0])
    assert "Already recorded" in labs.do(received("a", 5, "c", "old-1")).out
    for name in "abc":
        assert "circle" in labs.do(f"netting show IOU -k {name}").out
        (own,) = labs.do(f"netting show IOU -k {name} --json").json["settlement_accounts"]
        assert sorted(map(int, own["owed_by"].values())) == [-5 * 10**9, 5 * 10**9]
        assert own["balance"] == own["remainder"] == "0"
    labs.do(*(received(creditor, 5, debtor) for debtor, creditor in ("ac", "ba", "cb")))
    assert (labs.unpaid("audit"), labs.balances()) == (["nothing"], [0, 0, 0])


@pytest.mark.extended
def test_deposits_are_a_remainder_and_nobody_is_told_to_wire_them(labs):
    labs.do("issue b.due 100 DUE")
    said = labs.settle("b a 61")
    assert ("settled  b.due to a.due" in said, "from a deposit is paid" in said) == (True, True)
    shown = labs.do("netting show IOU -k b").out
    assert "b.due has 39.00 DUE, with a remainder of 100.00 DUE" in shown
    assert "needs no wire" in shown


@pytest.mark.extended
def test_show_works_without_the_history(labs, monkeypatch):
    labs.settle("b a 61")
    monkeypatch.setattr("tallystick_cli.commands.netting.show.read_open_debts", unavailable)
    ran = labs.do("netting show IOU -k a")
    assert ("unpaid in a.due is unknown" in ran.err, "nothing" in ran.out) == (True, False)


def test_the_closed_window_is_itemized_from_the_cache_of_bill(labs, tmp_path):
    def pay(payer, payee, amount):
        with Client.from_profile(key=payer) as client:
            return client.payments.transfer(f"{payer}.iou", f"{payee}.iou", amount * 10**9).sequence

    def sell(seller, buyer, amount):
        with Client.from_profile(key=buyer) as client:
            hold = client.holds.reserve(f"{buyer}.iou", f"{seller}.iou", amount * 10**9)
        with Client.from_profile(key=seller) as client:
            return client.holds.capture(hold.id, amount * 10**9, final=True).sequence

    labs.settle("b a 40")
    labs.settle("b a 20")
    pay("a", "c", 3)
    sell("c", "a", 2)
    labs.do(f"refund {sell('a', 'c', 9)} 1 IOU -k a")
    labs.do(f"dispute open {pay('b', 'a', 61)} 7 IOU", "netting close IOU -k house")
    pay("b", "a", 13)
    (shown,) = labs.do("netting show IOU -k a --json").json["closed_sums"]
    figures = [int(shown[x]) for x in ("transfers", "carried_over", "remainder", "to_settle")]
    assert figures == [58 * 10**9, -7 * 10**9, 0, 57 * 10**9]
    assert (int(shown["sold"]), int(shown["bought"])) == (8 * 10**9, 2 * 10**9)
    assert [each.name for each in tmp_path.rglob("*.sqlite")] == ["tallystick-bills.sqlite"]


@pytest.mark.thorough
@pytest.mark.parametrize("cache", ["bill", "statement --principal a"])
@pytest.mark.usefixtures("at_once")
def test_the_amount_to_settle_adds_up_and_matches_the_windows_bill(labs, cache):
    Path("prices.csv").write_text("model,input,output\nm,1000000,1000000\n")  # 1 IOU for a token
    labs.do(
        *(f"card publish --from prices.csv --provider {x} --unit IOU --in 0 -k {x}" for x in "ac")
    )

    def sequence_of(line):
        return labs.do(f"{line} --json").json["receipt"]["sequence"]

    def sell(seller, buyer, amount):
        return sequence_of(f"meter {buyer}.iou {seller}.iou --model m --usage input={amount}")

    labs.do(f"dispute open {sell('a', 'b', 20)} 7 IOU")
    labs.settle()
    labs.do(f"refund {sell('a', 'b', 61)} 1 IOU")
    labs.do(f"dispute open {sell('c', 'a', 24)} 2 IOU")
    labs.do(f"refund {sequence_of('transfer c.iou a.iou 9 IOU')} 4 IOU")
    labs.do("netting close IOU -k house")
    sell("a", "b", 13)
    shown = labs.do(f"{cache} -k a", "netting show IOU -k a").out
    assert len([*Path().rglob("*.sqlite")]) == 1
    # The first dispute is still open, so its 7 come in and go out again.
    assert (
        "sold 60.00 IOU - bought 24.00 IOU + transfers 5.00 IOU + carried over 2.00 IOU = 43.00 IOU"
    ) in shown
    bill = labs.do(re.search("tallystick (bill .*)", shown)[1]).out
    assert "sold 60.00 IOU and bought 24.00 IOU" in bill
    first, _, running = re.findall("period +(.*)", shown)
    assert "sold 20.00 IOU." in labs.do(f"bill {first} -k a").out
    assert "sold 13.00 IOU." in labs.do(f"bill {running} -k a").out


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("'Bank 4711'", "BANK4711"),
        ("000123", "'000 123'"),
        ("bank-48", "BANK-48"),
        ("BANK-48", "Bank-48"),
        ("RF18539", "'rf18\N{NO-BREAK SPACE}5 39'"),
        ("'Re 4'", "'\N{FULLWIDTH LATIN CAPITAL LETTER R}e\N{IDEOGRAPHIC SPACE}4'"),
        ("\N{FULLWIDTH DIGIT FOUR}8", "\N{FULLWIDTH DIGIT FOUR}8"),
    ],
)
def test_a_respelt_reference_records_nothing(labs, first, second):
    labs.settle("b a 61")
    labs.do(received("a", 15, "b", first))
    assert "Already recorded" in labs.do(received("a", 15, "b", second)).out
    assert labs.balances() == [46, -46, 0]


def test_a_respelt_reference_with_another_sender_or_amount_is_refused(labs):
    labs.settle("b a 61", "c a 30")
    labs.do(received("a", 15, "b", "ab12"))
    for other in (received("a", 14, "b", "'ab 12'"), received("a", 15, "c", "AB12")):
        labs.refused(other)
    assert labs.balances() == [76, -46, -30]


@pytest.mark.parametrize("stored", ["bank4711", "'Bank 4711'"])
def test_a_wire_that_is_stored_as_it_was_typed_is_found(labs, stored):
    labs.settle("b a 61")
    labs.do(f"transfer a.due b.due 15 DUE --idempotency-key {stored}")
    assert labs.do(received("a", 15, "b", "'Bank 4711'") + " --json").json["replayed"]
    labs.refused(received("a", 14, "b", "'Bank 4711'"))
    assert labs.balances() == [46, -46, 0]


def test_a_repeat_is_found_on_a_later_page_of_the_history(labs, monkeypatch):
    monkeypatch.setattr(open_debts, "_PAGE_RECORDS", 1)
    labs.settle("b a 61")
    labs.do(received("a", 15, "b"))
    repeat = labs.do(f"{received('a', 15, 'b', 'REF-1')} --json").json
    assert (repeat["replayed"], repeat["open"]) == (True, "46000000000")


def test_a_wire_that_was_corrected_under_another_spelling_is_not_to_be_recorded_again(labs):
    labs.settle("b a 61")
    wrong = labs.do(f"{received('a', 51, 'b', 'ab12')} --json").json["sequence"]
    labs.do(f"refund {wrong} 51 DUE -k b")
    labs.refused(received("a", 15, "b", "AB12"))
    labs.do(received("a", 15, "b", "ab12-corrected"))
    assert labs.balances() == [46, -46, 0]


def test_only_the_refunded_part_of_a_wire_is_to_be_recorded_again(labs):
    labs.settle("b a 61")
    sequence = labs.do(f"{received('a', 24, 'b')} --json").json["sequence"]
    labs.do(f"refund {sequence} 3 DUE -k b", f"refund {sequence} 1 DUE -k b")
    assert "20.00 DUE of it is still recorded" in labs.refused(received("a", 24, "b", "REF-1"))


def test_an_incoming_transfer_with_the_reference_is_no_record_of_the_wire(labs):
    labs.settle("b a 61")
    labs.do("transfer b.due a.due 15 DUE --reference ref-1", received("a", 15, "b"))
    assert labs.balances() == [61, -61, 0]


def test_a_sender_is_an_accounts_name_or_id_before_it_is_an_owner(labs):
    labs.settle("b a 61", "c a 30")
    book = load_book(Path())
    book.accounts["b"] = book.accounts["c.due"]
    book.save()
    for number, sender in enumerate(("b", book.accounts["b"].id.hex()), 1):
        labs.do(f"netting received a.due {number} DUE --from {sender} --reference {number}")
    assert labs.balances() == [88, -61, -27]


def test_a_recipient_without_credit_is_sent_to_the_clearing_house(labs):
    labs.settle("b a 61")
    labs.do("transfer a.due c.due 61 DUE", "credit a.due 0 DUE")
    assert "raise your limit" in labs.refused(received("a", 24, "b"), 3)


@pytest.mark.parametrize("reference", ["'0 0'", "'- 5'"])
def test_a_reference_that_is_no_key_is_refused(labs, reference):
    labs.settle("b a 61")
    labs.refused(received("a", 15, "b", reference))
    assert labs.balances() == [61, -61, 0]


@pytest.fixture
def large_debt(labs):
    """b owes a 2,500, and c owes it a cent less."""
    labs.do("netting admit IOU b.iou,c.iou 2500 IOU", "credit b.due,c.due 2500 DUE")
    labs.do(*(f"netting join {name}.iou {name}.due 2500 IOU" for name in "bc"))
    labs.settle("b a 2500", "c a 2499.99")


@pytest.mark.usefixtures("large_debt")
def test_a_point_before_three_digits_is_refused_if_thousands_fit_the_debt(labs):
    assert "Write 2500 or 2.50." in labs.refused(received("a", "2.500", "b"))
    assert "Write 1234 or 1.2340." in labs.refused(
        received("a", "\N{FULLWIDTH DIGIT ONE}.234", "b")
    )
    labs.do(received("a", "2.500", "c"), received("a", "1.2340", "b", "ref-2"))
    assert "Already recorded" in labs.do(received("a", "1.234", "b", "ref-2")).out
    assert labs.balances()[1:] == [Decimal("-2498.766"), Decimal("-2497.49")]


def test_the_debt_is_read_again_after_a_simultaneous_record(labs, monkeypatch):
    def check_and_lose_the_race(*arguments):
        with Client.from_profile(key="a") as other_run:
            other_run.payments.transfer("a.due", "b.due", 30 * 10**9)
        return check(*arguments)

    labs.settle("b a 59.99")
    check = netting_received._amount_to_record
    monkeypatch.setattr(netting_received, "_amount_to_record", check_and_lose_the_race)
    ran = labs.do(received("a", 30, "b"))
    assert "Now a.due owes b.due 0.01 DUE." in ran.out
    labs.do(re.search("`tallystick (refund .*?)`", ran.err)[1].replace("AMOUNT", "30 DUE"))
    assert labs.unpaid("a") == ["b.due owes a.due 29.99 DUE"]


def test_the_computed_debt_is_printed_if_it_cannot_be_read_again(labs, monkeypatch):
    def read_once(*arguments):
        monkeypatch.setattr(netting_received, "read_open_debts", unavailable)
        return open_debts.read_open_debts(*arguments)

    labs.settle("b a 61")
    monkeypatch.setattr(netting_received, "read_open_debts", read_once)
    assert "Now b.due owes a.due 37.00 DUE." in labs.do(received("a", 24, "b")).out


def unavailable(*_):
    raise ArchiveUnavailable("The archive is unreachable.")


@pytest.mark.parametrize(
    ("before", "wire", "said", "is_wired_back"),
    [
        ((), 62, "record what is open", True),
        ((received("a", 61, "b"),), 5, "own overpayment needs no record", True),
        ((received("a", 61, "b"),), 61, "If that is this wire", False),
        ((received("a", 40, "b"),), 40, "If that is this wire", False),
        (("transfer b.iou a.iou 9 IOU",), 70, "an advance for the open window", True),
        (("transfer b.iou a.iou 9 IOU", "netting close IOU"), 70, "`netting settle`", False),
        (("transfer a.iou b.iou 9 IOU", "netting close IOU"), 70, "record what is open", True),
    ],
)
def test_only_money_that_is_not_owed_is_to_be_wired_back(labs, before, wire, said, is_wired_back):
    labs.settle("b a 61")
    for line in before:
        labs.do(line)
    advice = labs.refused(received("a", wire, "b", "retyped"))
    assert (said in advice, "back" in advice) == (True, is_wired_back)
    assert ("advance" in advice) == ("advance" in said)


def test_a_wire_that_equals_last_months_is_not_left_without_advice(labs):
    labs.settle("b a 40")
    labs.do(received("a", 40, "b"))
    labs.settle("b a 30")
    advice = labs.refused(received("a", 40, "b", "ref-2"))
    assert "nothing is left to do. Otherwise record only what is open." in advice


def test_nothing_is_to_be_wired_back_if_the_windows_are_unknown(labs, monkeypatch):
    labs.settle("b a 61")
    monkeypatch.setattr(netting_received, "memberships", unavailable)
    advice = labs.refused(received("a", 62, "b"))
    assert ("netting show" in advice, "back" in advice) == (True, False)


def test_a_transfer_limits_its_wait_for_the_history(labs, monkeypatch):
    def endless(*_, **options):
        deadlines.append(options["deadline_s"])
        return RecordPage((), b"more", 0)

    labs.settle("b a 61")
    deadlines, clock = [], SimpleNamespace(monotonic=partial(next, count(step=0.75)))
    with Client.from_profile(key="b") as client:
        monkeypatch.setattr(type(client.history), "page", endless)
    monkeypatch.setattr(open_debts, "time", clock)
    assert "now owes 66.00 DUE in total" in labs.do("transfer b.due a.due 5 DUE").out
    assert deadlines == [1.25, 0.5]


def test_an_equal_wire_under_another_reference_gets_a_warning(labs):
    labs.settle("b a 61", "c a 30")
    first = labs.do(f"{received('a', 15, 'b')} --json").json["sequence"]
    for other in (received("a", 15, "c", "ref-2"), received("a", 14, "b", "ref-3")):
        assert "same sender" not in labs.do(other).err
    warning = labs.do(received("a", 15, "b", "ref1")).err
    assert f"Record {first} has the same sender and amount" in warning
    labs.do(re.search("`tallystick (refund .*?)`", warning)[1])
    assert labs.balances() == [47, -32, -15]
    labs.do(f"refund {first} 15 DUE")
    assert "same sender" not in labs.do(received("a", 15, "b", "ref-4")).err
    labs.settle("b a 15")
    assert "same sender" not in labs.do(received("a", 15, "b", "ref-5")).err


def test_a_repeated_close_or_settle_says_what_is_already_done(labs):
    assert "already" not in labs.refused("netting settle IOU")
    labs.do("netting close IOU")
    said = labs.refused("netting close IOU", 3)
    assert "Window 1 is already closed" in said
    labs.do(re.search("`tallystick (.*?)`", said)[1])
    assert "Window 1 is already settled" in labs.refused("netting settle IOU")


@pytest.mark.parametrize("command", ["close IOU", "settle IOU", "fail IOU b.iou"])
def test_a_member_is_told_that_the_clearing_house_ends_the_month(labs, command):
    labs.do("transfer b.iou a.iou 5 IOU", "netting close IOU")
    for key, exit_code in (("a", 3), ("operator", 1)):
        said = labs.refused(f"netting {command} -k {key}", exit_code)
        assert ("Only the clearing house" in said, "belongs to b" in said) == (True, False)


@pytest.mark.parametrize(("unit", "exit_code"), [("IOU", 2), ("DUE", 3)])
def test_join_names_swapped_accounts(labs, unit, exit_code):
    said = labs.refused(f"netting join a.due a.iou 400 {unit}", exit_code)
    advised = re.search("`tallystick (.*?)`", said)[1].replace("MAX_DEBT", "400")
    assert "a.iou may owe up to 400.00 IOU, and settles from a.due" in labs.do(advised).out
    assert "swapped" not in labs.refused("netting join a.iou a.due 400 DUE")
