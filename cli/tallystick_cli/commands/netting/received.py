"""`tallystick netting received`: a creditor records a wire, which reduces the sender's debt.

The record is an ordinary transfer back to the sender, so the ledger does not know that it is a
wire. All checks are made here, before it is sent.
"""

import re
import unicodedata
from typing import Annotated, Final

import typer

from tallystick.building.references import key_to_pay_with, reference_number
from tallystick.errors import FundsRefused, InvalidArgument
from tallystick.reading.netting_state import position_of
from tallystick.reading.posting import Posting, Side
from tallystick.texts.address_book import account_name_for
from tallystick.texts.escaping import for_terminal
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.open_debts import (
    OpenDebts,
    cent_of,
    describe_debt,
    memberships,
    read_open_debts,
)
from tallystick_cli.support.options import Options
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import AccountRow

# A number such as 2.500, in which many countries' banks mean the point as a thousands separator.
_THREE_DECIMALS: Final = re.compile(r"(?<![\w.,'])([1-9][0-9]{0,2})\.([0-9]{3})(?![0-9])")


def received(
    options: Options,
    account: Annotated[str, typer.Argument(help="Your settlement account, by name or ID.")],
    amount: Annotated[
        list[str],
        typer.Argument(help="Amount that has arrived, such as 49.84 DUE.", metavar="AMOUNT"),
    ],
    sender: Annotated[
        str, typer.Option("--from", help="Sender's settlement account, by name or ID.")
    ],
    reference: Annotated[
        str,
        typer.Option(
            "--reference",
            "--idempotency-key",
            help="The bank's reference of the wire. A repeat with it records nothing.",
        ),
    ],
) -> None:
    """Record a wire that you have received from another member.

    The sender must owe you at least this amount, rounded up to a cent. The rest stays open.
    """
    key = key_to_pay_with(_canonical(reference))
    with options.session(sends=True, owner=account) as opened:
        own = opened.book.account(account)
        debts = _read_own_debts(opened, own)
        other = _senders_account(opened, sender, debts)
        wired = _parse_wire(opened, amount, debts.row)
        owed = debts.owed_by.get(other, 0)
        earlier = _find_earlier(opened, debts, reference, other, wired)
        if earlier:
            steps, sequence, at_ns = earlier.amount, earlier.sequence, earlier.timestamp_ns
            is_repeat = True
        else:
            _refuse_if_thousands(opened, debts, other, amount, wired)
            steps = _amount_to_record(opened, debts, other, wired)
            try:
                # If a concurrent run has just recorded this wire, `replay` returns its receipt.
                receipt = opened.client.payments.transfer(
                    own, other, steps, idempotency_key=key, replay=True
                )
            except FundsRefused as error:
                error.advice = (
                    "Ask the clearing house to raise your limit with `tallystick credit`."
                )
                raise
            sequence, at_ns, is_repeat = receipt.sequence, receipt.timestamp_ns, receipt.replayed
            owed = _owed_afterwards(opened, own, other, sequence, owed - steps)
            _warn_of_equal_wire(opened, debts, other, steps, sequence)
        wire = f"{opened.format_for(steps, own)} from {opened.book.account_name(other)}"
        remaining = describe_debt(opened, debts.row, other, owed)
    did = f"Already recorded at {moment(at_ns)}, and not again:" if is_repeat else "Recorded"
    options.report(
        {
            "account": own.hex(),
            "sender": other.hex(),
            "amount": str(steps),
            "open": str(owed),
            "sequence": sequence,
            "replayed": is_repeat,
        },
        f"{did} a wire of {wire}; sequence number {sequence}. Now {remaining}.",
    )


def _read_own_debts(opened: Session, account: AccountId) -> OpenDebts:
    """Returns the open debts of the settlement account that has received a wire.

    Raises:
        InvalidArgument: The signer does not own the account, or no window has been settled into it.
    """
    name, debts = opened.book.account_name(account), read_open_debts(opened, account)
    if debts is None or debts.row.owner != opened.client.principal:
        raise InvalidArgument(
            f"This key does not own {name}. Nothing was recorded.",
            advice="Only a wire's recipient records it, with its own account and key.",
        )
    if not debts.has_settled:
        raise InvalidArgument(
            f"No netting window has been settled into {name}. Nothing was recorded.",
            advice="Name the settlement account that you gave to `netting join`, and wait until "
            "the clearing house has run `netting settle`.",
        )
    return debts


def _owed_afterwards(
    opened: Session, account: AccountId, sender: AccountId, sequence: int, computed: int
) -> int:
    """Returns what `sender` owes after the new record `sequence`, or `computed` if the read fails.

    It warns if simultaneous records have together exceeded the debt, which no check before can see.
    """
    debts = try_read(lambda: read_open_debts(opened, account), None)
    if debts is None:
        return computed
    owed = debts.owed_by.get(sender, 0)
    if owed <= -cent_of(opened, debts.row.unit):
        _warn(
            "With another record at the same time, more is recorded than was open. If this one is "
            f"wrong, its sender undoes it with `tallystick refund {sequence} AMOUNT`."
        )
    return owed


def _warn_of_equal_wire(
    opened: Session, debts: OpenDebts, sender: AccountId, steps: int, sequence: int
) -> None:
    """Warns if the new record `sequence` may repeat a wire, with a mistyped reference.

    `debts` was read before the new record, and so lacks it.
    """
    equal = _latest_equal_wire(opened, debts, sender, steps)
    settlements = [each.sequence for each in debts.postings if each.cause == Cause.NETTING.name]
    if equal and equal.sequence > settlements[-1]:  # equal wires in different months are usual
        _warn(
            f"Record {equal.sequence} has the same sender and amount, with another reference. If "
            "only one wire has arrived, its sender undoes the new record with "
            f"`tallystick refund {sequence} {opened.format_amount(steps, debts.row.unit)}`."
        )


def _describe(opened: Session, debts: OpenDebts, record: Posting) -> str:
    sender = opened.book.account_name(AccountId(record.counterparty))
    return f"{opened.format_amount(record.amount, debts.row.unit)} from {sender}"


def _warn(text: str) -> None:
    typer.echo(for_terminal(f"tallystick: warning: {text}"), err=True)


def _senders_account(opened: Session, sender: str, debts: OpenDebts) -> AccountId:
    """Resolves `--from`, which may also be the OWNER of an account named OWNER.UNIT.

    The account must hold the unit of `debts`, unless the address book does not have its unit.
    """
    symbol = opened.book.symbol(debts.row.unit)
    owners_account = account_name_for(sender, symbol)
    is_owner = sender not in opened.book.accounts and owners_account in opened.book.accounts
    try:
        account = opened.book.account(owners_account if is_owner else sender)
    except InvalidArgument:
        # The address book would suggest a similar name, which can be another company's.
        raise InvalidArgument(
            f"Unknown sender: {sender!r}. Nothing was recorded.",
            advice=f"Name its settlement account, in the same case. {_debtors(opened, debts)}",
        ) from None
    if opened.cached_unit(account) not in {None, debts.row.unit}:
        raise InvalidArgument(
            f"{sender} does not hold {symbol}. Nothing was recorded.",
            advice="Name the sender's settlement account, as `tallystick netting show` does.",
        )
    return account


def _debtors(opened: Session, debts: OpenDebts) -> str:
    lines = [describe_debt(opened, debts.row, *x) for x in debts.owed_by.items() if x[1] > 0]
    return f"Open for you: {'; '.join(lines) or 'nothing'}."


def _parse_wire(opened: Session, words: list[str], row: AccountRow) -> int:
    """Returns a wired amount in minor units."""
    try:
        return opened.amount(words, row.account).steps
    except InvalidArgument as error:
        error.advice = f"Write the amount as in 12.50 {opened.book.symbol(row.unit)}."
        raise


def _refuse_if_thousands(
    opened: Session, debts: OpenDebts, sender: AccountId, words: list[str], wired: int
) -> None:
    """Refuses a wire such as `2.500` if the sender owes enough for it to mean 2,500."""
    found = _THREE_DECIMALS.search(unicodedata.normalize("NFKC", " ".join(words)))
    if found and wired * 1_000 <= _most_to_wire(opened, debts, sender):
        fraction = f"{found[0]}0" if found[2][-1] != "0" else found[0][:-1]
        raise InvalidArgument(
            f"{found[0]} is ambiguous: its point may separate thousands. Nothing was recorded.",
            advice=f"Write {found[1]}{found[2]} or {fraction}.",
        )


def _find_earlier(
    opened: Session, debts: OpenDebts, reference: str, sender: AccountId, wired: int
) -> Posting | None:
    """Returns the transfer that has already recorded this wire, or None if there is none.

    It searches the account's history, because the ledger's idempotency keys expire.

    Raises:
        InvalidArgument: The reference belongs to another wire, or to one that was refunded.
    """
    spellings = _spellings(reference)
    uses = [each for each in _records(debts) if each.reference in spellings]
    equal = [x for x in _equal_wires(opened, debts, sender, wired) if x.reference in spellings]
    # A recorded wire comes before any refusal, whose advice would record it a second time.
    if recorded := _unrefunded(debts, equal):
        return recorded[0]
    for use in uses:
        if refunds := [each for each in debts.postings if each.cited == use.sequence]:
            advice = "To record the wire again, use a new reference."
            if left := use.amount - sum(each.amount for each in refunds):
                advice = (
                    f"{opened.format_amount(left, debts.row.unit)} of it is still recorded. If "
                    "more has arrived, record only the difference, and use a new reference."
                )
            raise InvalidArgument(
                f"Record {use.sequence} already has this reference, and record "
                f"{refunds[0].sequence} has refunded it. Nothing was recorded.",
                advice=advice,
            )
    if uses:
        first = uses[0]
        raise InvalidArgument(
            f"Record {first.sequence} already has this reference, for "
            f"{_describe(opened, debts, first)}. Nothing was recorded.",
            advice="Each wire needs its own reference. If that record is wrong, its sender undoes "
            f"it with `tallystick refund {first.sequence} AMOUNT`, and you use a new reference.",
        )
    return None


def _canonical(reference: str) -> str:
    """Returns the spelling under which a wire is recorded: NFKC, in upper case, without spaces."""
    return "".join(unicodedata.normalize("NFKC", reference).split()).upper()


def _spellings(reference: str) -> set[int]:
    """Returns the keys of a reference as it is, in NFKC, without spaces, and in either case.

    The ledger stores only a hash. A wire that `transfer` or a release up to 0.12.0 has recorded has
    the hash of the reference as it was typed.
    """
    texts = {reference, unicodedata.normalize("NFKC", reference)}
    texts |= {"".join(each.split()) for each in texts}
    texts |= {each.lower() for each in texts} | {each.upper() for each in texts}
    return {*map(reference_number, texts)}


def _records(debts: OpenDebts) -> list[Posting]:
    """Returns the account's outgoing transfers, which is how wires are recorded."""
    return [x for x in debts.postings if (x.cause, x.side) == (Kind.TRANSFER.name, Side.DEBIT)]


def _unrefunded(debts: OpenDebts, records: list[Posting]) -> list[Posting]:
    refunded = {each.cited for each in debts.postings}
    return [each for each in records if each.sequence not in refunded]


def _equal_wires(opened: Session, debts: OpenDebts, sender: AccountId, wired: int) -> list[Posting]:
    """Returns the records with this sender and amount, oldest first.

    A record also matches if rounding it up to a cent gives `wired`: see `_amount_to_record`.
    """
    cent = cent_of(opened, debts.row.unit)
    return [
        each
        for each in _records(debts)
        if each.counterparty == sender and wired in {each.amount, _round_up(each.amount, cent)}
    ]


def _latest_equal_wire(
    opened: Session, debts: OpenDebts, sender: AccountId, wired: int
) -> Posting | None:
    """Returns the latest record with this sender and amount that has not been refunded."""
    return next(reversed(_unrefunded(debts, _equal_wires(opened, debts, sender, wired))), None)


def _amount_to_record(opened: Session, debts: OpenDebts, sender: AccountId, wired: int) -> int:
    """Returns the amount to transfer back to the sender of a wire, which is normally `wired`.

    A wire may exceed the debt by its rounding to a cent. If the account cannot pay that much, at
    most the exact debt is recorded.

    Raises:
        InvalidArgument: The wire is zero, or the sender does not owe that much.
    """
    row, owed = debts.row, debts.owed_by.get(sender, 0)
    if not wired:
        raise InvalidArgument("A wire of zero cannot be recorded.")
    if wired <= _most_to_wire(opened, debts, sender):
        return wired if wired <= row.available else min(wired, owed)
    debt, advice = describe_debt(opened, row, sender, owed), _advice(opened, debts, sender, wired)
    if owed <= 0:
        raise InvalidArgument(
            f"{opened.book.account_name(sender)} owes you nothing: {debt}. Nothing was recorded.",
            advice=f"Only a wire's recipient records it. {_debtors(opened, debts)} {advice}",
        )
    raise InvalidArgument(
        f"{opened.format_amount(wired, row.unit)} is more than is open: {debt}. Nothing was "
        "recorded.",
        advice=advice,
    )


def _advice(opened: Session, debts: OpenDebts, sender: AccountId, wired: int) -> str:
    """Says what to do with a wire that exceeds its sender's debt.

    The money is to be wired back only if it is neither recorded already nor about to be owed.
    """
    advice = []
    if earlier := _latest_equal_wire(opened, debts, sender, wired):
        advice.append(
            f"Record {earlier.sequence} of {moment(earlier.timestamp_ns)} has the same sender and "
            "amount, with another reference. If that is this wire, nothing is left to do."
        )
    joined = try_read(lambda: [*memberships(opened, debts.row.account)], None)
    if joined is None:
        advice.append("Check with `tallystick netting show` whether a window awaits settlement.")
    elif any(position_of(state.closed, account).due for state, account in joined):
        advice.append(
            "A closed window awaits settlement. Record a wire for that window once the clearing "
            "house has run `netting settle`."
        )
    elif earlier:
        advice.append("Otherwise record only what is open.")
    else:
        if any(position_of(state.open, account).due for state, account in joined):
            advice.append("Record an advance for the open window once that is settled.")
        advice.append(
            "Money that returns your own overpayment needs no record. If the sender has paid too "
            "much, record what is open, and wire the rest back."
        )
    return " ".join(advice)


def _most_to_wire(opened: Session, debts: OpenDebts, sender: AccountId) -> int:
    return _round_up(debts.owed_by.get(sender, 0), cent_of(opened, debts.row.unit))


def _round_up(amount: int, cent: int) -> int:
    return (amount + cent - 1) // cent * cent
