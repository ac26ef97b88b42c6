"""`tallystick quote`: signs, shows and verifies price and exchange quotes.

Quotes are signed off-ledger:

    tallystick quote make alice 1000 USD --price MODEL:METER=1.50 -k shop    provider, offline
    tallystick quote check QUOTE                                             customer
    tallystick meter alice.usd shop 2 USD --quote QUOTE …                    uses the quote
    tallystick quote exchange stock cash 5000 TOK --rate "100 TOK=3 USD" -k maker
    tallystick exchange purse wallet 30 USD --quote QUOTE                    accepts the quote
"""

import re
from collections.abc import Sequence
from typing import Annotated, Final

import typer

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.off_ledger.exchange_quotes import MAGIC, ExchangeQuote, make_exchange_quote
from tallystick.off_ledger.quotes import Quote, make_quote
from tallystick.texts.amounts import ParsedAmount, format_amount, parse_amount
from tallystick.texts.escaping import for_terminal
from tallystick.texts.hexadecimal import digits_of
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.options import MAX_SECONDS, AmountArgument, JsonOption, Options
from tallystick_cli.support.output import Report, Table, json_amounts, json_fields
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import NO_ID, AccountId, NameId, PrincipalId
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import NameKind, QuoteLine

app = typer.Typer(
    help="Sign, show and verify price quotes and exchange quotes.",
    no_args_is_help=True,
)

# Three decimals after a whole number could be thousands, as in 1.500 JPY, so those stay refused.
_DECIMALS: Final = re.compile(
    r"(?![1-9][0-9]{0,2}\.[0-9]{3} )"
    r"(?P<whole>[0-9]{1,20})\.(?P<fraction>[0-9]{0,17}[1-9])0* (?P<symbol>\S+)"
)
_ANSWER_WITHIN_S = 2.0
_Quote = Annotated[
    str, typer.Argument(help="Signed quote, as printed by `quote make` or `quote exchange`.")
]
_Seconds = Annotated[
    float, typer.Option(min=1, max=MAX_SECONDS, help="Seconds until the quote expires.")
]


@app.command(cls=AmountCommand)
def make(
    options: Options,
    beneficiary: Annotated[
        str, typer.Argument(help="Customer that may use the quote, by principal name or ID.")
    ],
    amount: AmountArgument,
    price: Annotated[
        list[str],
        typer.Option(
            help="Price per million units of a model's meter, such as MODEL:METER=1.50. "
            "Repeatable.",
            metavar="MODEL:METER=PRICE",
        ),
    ],
    seconds: _Seconds = 3_600.0,
) -> None:
    """Sign a price quote for one customer, valid for charges of up to AMOUNT.

    Requires a PRICE or OWNER key. Works offline if models and meters are given by ID.
    """
    with options.session() as opened:
        parsed = opened.amount_with_unit(amount)
        unit = opened.book.units[parsed.symbol]
        lines = []
        for text in price:
            place, _, number = text.rpartition("=")
            model, _, meter = place.rpartition(":")
            each = parse_amount(number, opened.book.exponents, unit=parsed.symbol)
            _require_same("--price", each, parsed)
            names = (
                _resolve_name(opened, NameKind.MODEL, model),
                _resolve_name(opened, NameKind.METER, meter),
            )
            lines.append(build(QuoteLine, *names, each.steps))
        quote = make_quote(
            opened.client.signer,
            opened.client.ledger_id,
            opened.book.principal(beneficiary),
            unit.id,
            lines,
            cap=parsed.steps,
            valid_for_s=seconds,
        )
        written = opened.format_amount(quote.signed.cap, quote.signed.unit)
    _print(
        quote.hex(),
        _quote_json(quote),
        f"This quote covers up to {written}.",
        as_json=options.as_json,
    )


@app.command(cls=AmountCommand)
def exchange(
    options: Options,
    giving: Annotated[
        str, typer.Argument(help="Your account that pays out the offered unit, by name or ID.")
    ],
    taking: Annotated[
        str, typer.Argument(help="Your account that receives the other unit, by name or ID.")
    ],
    cap: AmountArgument,
    rate: Annotated[
        str,
        typer.Option(
            help="Exchange rate as the amount you give and the amount you receive, such as '100 "
            "TOK=3 USD'.",
            metavar="GIVEN=TAKEN",
        ),
    ],
    taker: Annotated[
        str,
        typer.Option(
            help="Only principal that may accept the quote, by name or ID. Default: anyone."
        ),
    ] = "",
    seconds: _Seconds = 3_600.0,
) -> None:
    """Sign a quote that offers up to AMOUNT of one unit in exchange for another.

    Requires a SPEND or OWNER key. Works offline.
    """
    given, _, taken = rate.partition("=")
    with options.session() as opened:
        accounts = opened.book.account(giving), opened.book.account(taking)
        parsed = _parse_account_amount(opened, cap, accounts[0])
        gives, takes = _parse_rate(opened, (given, taken), accounts)
        quote = make_exchange_quote(
            opened.client.signer,
            opened.client.ledger_id,
            accounts[0],
            accounts[1],
            gives,
            takes,
            cap=parsed.steps,
            taker=opened.book.principal(taker) if taker else PrincipalId(NO_ID),
            valid_for_s=seconds,
        )
        signed = quote.signed
        offer = (
            f"This quote gives {opened.format_for(signed.give, accounts[0])} for "
            f"{opened.format_for(signed.take, accounts[1])}, up to "
            f"{opened.format_for(signed.cap, accounts[0])} in total."
        )
    _print(quote.hex(), _exchange_data(quote), offer, as_json=options.as_json)


def _resolve_name(opened: Session, kind: NameKind, text: str) -> NameId:
    """Resolves a registered name or its ID to the ID, preferring names that the signer registered.

    Raises:
        InvalidArgument: The name is not found or is ambiguous.
    """
    what = kind.name.lower()
    if not text or len(digits_of(text)) == 2 * ID_BYTES:
        return NameId(parse_id(what, text))
    there = opened.client.names.find(kind, [text])
    own = [each for each in there if each.owner == opened.client.signer.principal]
    found = own or there
    if len(found) != 1:
        raise InvalidArgument(
            f"{len(found) or 'No'} {what}s are registered as {text!r}.",
            advice=f"Run `tallystick name list {what}` to find the ID.",
        )
    return found[0].id


def _print(quote: str, data: dict[str, object], said: str, *, as_json: bool) -> None:
    """Prints the quote to stdout and its description to stderr."""
    if not as_json:
        typer.echo(for_terminal(said), err=True)
    Report(data, quote).print(as_json=as_json)


def _parse_rate(opened: Session, sides: Sequence[str], accounts: Sequence[AccountId]) -> list[int]:
    """Returns both sides of a rate in minor units.

    A rate is a ratio, so if a side has more decimals than its unit, both are multiplied by a power
    of ten.
    """
    parsed = []  # for each side, its digits in minor units and how many of them are a fraction
    for text, account in zip(sides, accounts, strict=True):
        found = _DECIMALS.fullmatch(text.strip())
        if found:
            opened.amount_with_unit(["1", found["symbol"]])  # adds the unit to the address book
        exponent = opened.book.exponents.get(found["symbol"]) if found else None
        scaled, surplus = text, 0
        if found and exponent is not None and len(found["fraction"]) > exponent:
            digits, surplus = found["whole"] + found["fraction"], len(found["fraction"]) - exponent
            scaled = format_amount(int(digits), found["symbol"], exponent)
        parsed.append((_parse_account_amount(opened, [scaled], account).steps, surplus))
    most = max(surplus for _, surplus in parsed)
    return [steps * 10 ** (most - surplus) for steps, surplus in parsed]


def _parse_account_amount(
    opened: Session, words: Sequence[str], account: AccountId
) -> ParsedAmount:
    """Parses an amount and, if the account's unit is known, checks that the amount is in that unit.

    The unit comes from the address book, or from the ledger if it is reachable. Otherwise, the
    typed unit is accepted.

    Raises:
        InvalidArgument: The amount is invalid, has no unit, or has the wrong unit.
    """
    parsed = opened.amount_with_unit(words)
    unit = opened.cached_unit(account)
    if unit is None:
        row = try_read(
            lambda: opened.client.accounts.get(account, deadline_s=_ANSWER_WITHIN_S), None
        )
        unit = None if row is None else row.unit
    if unit is None:
        return parsed
    return opened.parse_in_unit(
        words, unit, f"The account {opened.book.account_name(account)} holds"
    )


def _require_same(what: str, one: ParsedAmount, other: ParsedAmount) -> None:
    if one.symbol != other.symbol:
        raise InvalidArgument(f"{what} is in {one.symbol}, but AMOUNT is in {other.symbol}.")


@app.command()
def show(quote: _Quote, as_json: JsonOption = False) -> None:
    """Show the contents of a quote without verifying its signature."""
    read = _read(quote)
    if isinstance(read, ExchangeQuote):
        signed = read.signed
        said = (
            f"{signed.give} minor units for each {signed.take}, up to {signed.cap} until "
            f"{_format_expiry(read)}."
        )
        Report(_exchange_data(read), said).print(as_json=as_json)
        return
    rows = [
        (line.model.hex(), line.meter.hex(), line.tier.hex(), line.region.hex(), str(line.price))
        for line in read.signed.lines
    ]
    Report(
        _quote_json(read),
        f"Up to {read.signed.cap} minor units for {read.signed.beneficiary.hex()} until "
        f"{_format_expiry(read)}.",
        table=Table(("model", "meter", "tier", "region", "price per million>"), rows),
    ).print(as_json=as_json)


@app.command()
def check(quote: _Quote, as_json: JsonOption = False) -> None:
    """Verify a quote's signature offline."""
    read = _read(quote)
    read.verify()
    data = _exchange_data(read) if isinstance(read, ExchangeQuote) else _quote_json(read)
    Report(data, f"Signed by {read.signed.key.hex()}, valid until {_format_expiry(read)}.").print(
        as_json=as_json
    )


def _read(text: str) -> Quote | ExchangeQuote:
    if text.strip().lower().startswith(MAGIC.hex()):
        return ExchangeQuote.from_hex(text)
    return Quote.from_hex(text)


def _format_expiry(quote: Quote | ExchangeQuote) -> str:
    return moment(quote.signed.not_after_ns)


def _quote_json(quote: Quote) -> dict[str, object]:
    signed = quote.signed
    return {
        "quote": quote.hex(),
        **json_fields(quote, "id ledger=ledger_id"),
        **json_fields(signed, "key beneficiary unit"),
        "cap": str(signed.cap),
        "not_after_ns": signed.not_after_ns,
        "lines": [
            {**json_fields(line, "model meter tier region"), "price": str(line.price)}
            for line in signed.lines
        ],
    }


def _exchange_data(quote: ExchangeQuote) -> dict[str, object]:
    return {
        "quote": quote.hex(),
        **json_fields(quote, "id ledger=ledger_id"),
        **json_fields(quote.signed, "key giving=give_account taking=take_account taker"),
        **json_amounts(quote.signed, "give take cap"),
        "not_after_ns": quote.signed.not_after_ns,
    }
