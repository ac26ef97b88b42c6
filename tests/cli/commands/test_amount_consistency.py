"""For every amount, the typed value, the ledger's value and the command's output agree.

Each round registers a unit with a random symbol and random decimals, and runs every command that
accepts an amount, each with a different amount and spelling.
"""

import random
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.cli.commands.command_line import Run, cluster_in, run
from tests.client.fake_node import FakeCluster, make_genesis
from tests.client.spelled_amounts import spelled

from tallystick import Client
from tallystick.off_ledger.exchange_quotes import ExchangeQuote
from tallystick.off_ledger.quotes import Quote
from tallystick.off_ledger.vouchers import Voucher
from tallystick.texts.amounts import format_amount
from tallystick_cli.command_table import entries, load
from tallystick_cli.support.address_book import load_book
from tallystick_ledger import limits, rules
from tallystick_ledger.ids import Amount, CardId, ClaimId, TimestampNs
from tallystick_ledger.records import NameKind, Price
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import AccountRow, ClaimRow, ClaimStatus

__all__ = ["run"]

SYMBOL_CHARACTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_"
PLENTY = 10**30
CHARGED = 10**15
# Placeholders in a command line.
AMOUNT, QUOTED = "AMOUNT", "'AMOUNT'"
WORD = re.compile("'AMOUNT'|[A-Z][A-Z-]+")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[FakeCluster]:
    with cluster_in(tmp_path, make_genesis(rules_version=rules.NEWEST)) as made:
        yield made


@dataclass
class CommandSession:
    """A ledger with a unit, and the objects that commands have created so far.

    Attributes:
        words: Values of the upper-case placeholders, mostly ids.
        out: Output of the last command.
    """

    run: Run
    state: State
    directory: Path
    rng: random.Random
    units: dict[str, int]
    words: dict[str, str] = field(default_factory=dict)
    out: str = ""

    def account(self, name: str) -> AccountRow:
        return self.state.accounts[load_book(self.directory).account(name)]

    def row(self, table: str, word: str) -> Any:
        return getattr(self.state, table)[bytes.fromhex(self.words[word])]

    def do(self, line: str, steps: int, symbol: str) -> None:
        """Runs a command line."""
        amount = spelled(self.rng, steps, symbol, self.units[symbol])
        words = self.typed(line, amount, " ".join(amount))
        ran = self.run(*words)
        assert ran.exit_code == 0, (words, ran.err)
        self.out = ran.out + ran.err
        self.words["PRINTED"] = ran.out.split()[-1]
        for label, made in re.findall(r"\b(\w+) +([0-9a-f]{32})\b", ran.out):
            self.words[label.upper()] = made
        for number in re.findall(r"sequence number (\d+)", ran.out):
            self.words[f"{words[0].upper()}-RECORD"] = number

    def typed(self, line: str, amount: list[str], quoted: str) -> list[str]:
        """Returns a command line's words, with AMOUNT and an option's second amount filled in."""
        known = self.words | {QUOTED: quoted}
        words: list[str] = []
        for word in line.split():
            plain = WORD.sub(lambda found: known.get(found[0], found[0]), word)
            words += amount if word == AMOUNT else [plain]
        return words


@dataclass(frozen=True)
class Case:
    """A command that accepts an amount.

    Attributes:
        line: The command line.
        value: Reads the amount from the ledger or the signed text. With `moves`, reads a value that
            changes by the amount.
        moves: See `value`.
        unit: Unit of the amount. Empty for the round's unit.
        most: The largest amount to try.
        names_unit: Whether the amount selects the unit, so that any unit is valid.
        says_value: Whether the command prints the resulting value instead of the amount.
    """

    line: str
    value: Callable[[CommandSession], int]
    moves: bool = False
    unit: str = ""
    most: Callable[[CommandSession], int] = lambda _: CHARGED
    names_unit: bool = False
    says_value: bool = False


def balance(name: str) -> Callable[[CommandSession], int]:
    return lambda world: world.account(name).balance


def column(table: str, word: str, name: str) -> Callable[[CommandSession], int]:
    return lambda world: getattr(world.row(table, word), name)


def signed(kind: Any, name: str) -> Callable[[CommandSession], int]:
    return lambda world: getattr(kind.from_hex(world.words["PRINTED"]).signed, name)


def disputed(world: CommandSession) -> int:
    return next(row.disputed for row in world.state.disputes)


def corrected_cost(world: CommandSession) -> int:
    cited = int(world.words["METER-RECORD"])
    return next(row.amount - row.corrected for row in world.state.corrections if row.cited == cited)


SERVED = "--card CARD --model MODEL --used USED"
# Every command and option that accepts an amount. Later cases depend on earlier ones.
CASES = {
    "issue": Case("issue till AMOUNT -k alice", balance("till"), moves=True),
    "burn": Case("burn till AMOUNT -k alice", balance("till"), moves=True),
    "credit": Case("credit shop AMOUNT -k alice", lambda each: each.account("shop").credit_limit),
    "transfer": Case("transfer till shop AMOUNT -k alice", balance("shop"), moves=True),
    "refund": Case("refund PAID AMOUNT -k bob", balance("shop"), moves=True),
    "dispute open": Case("dispute open PAID AMOUNT -k alice", disputed),
    "dispute accept": Case(
        "dispute accept PAID AMOUNT -k bob", balance("shop"), moves=True, most=disputed
    ),
    "reserve": Case("reserve till shop AMOUNT -k alice", column("holds", "HOLD", "maximum")),
    "extend": Case(
        "extend HOLD AMOUNT -k alice",
        column("holds", "HOLD", "maximum"),
        moves=True,
        says_value=True,
    ),
    "capture": Case(
        "capture HOLD AMOUNT -k bob",
        column("holds", "HOLD", "captured"),
        most=column("holds", "HOLD", "maximum"),
    ),
    "reserve --debt-limit": Case(
        "reserve till shop AMOUNT --card CARD --model small --overrun debt --debt-limit 'AMOUNT' "
        "-k alice",
        column("terms", "HOLD", "debt_limit"),
    ),
    "claim pay": Case("claim pay CLAIM AMOUNT -k alice", column("claims", "CLAIM", "paid")),
    "channel open": Case(
        "channel open till shop AMOUNT -k alice", column("channels", "CHANNEL", "deposit")
    ),
    "channel top-up": Case(
        "channel top-up CHANNEL AMOUNT -k alice",
        column("channels", "CHANNEL", "deposit"),
        moves=True,
    ),
    "channel voucher": Case(
        "channel voucher CHANNEL AMOUNT -k alice",
        lambda each: Voucher.from_hex(each.words["PRINTED"]).cumulative,
    ),
    "mandate give": Case(
        "mandate give till bob AMOUNT -k alice", column("mandates", "MANDATE", "cap")
    ),
    "mandate give --each": Case(
        "mandate give till bob AMOUNT --each 'AMOUNT' -k alice",
        column("mandates", "MANDATE", "cap_each"),
    ),
    "mandate renew --cap": Case(
        "mandate renew MANDATE --cap 'AMOUNT' -k alice", column("mandates", "MANDATE", "cap")
    ),
    "grant make": Case("grant make till bob AMOUNT -k alice", column("grants", "GRANT", "amount")),
    "grant renew --amount": Case(
        "grant renew GRANT --amount 'AMOUNT' -k alice", column("grants", "GRANT", "amount")
    ),
    "grant make --cap": Case(
        "grant make till bob AMOUNT --cap 'AMOUNT' -k alice", column("grants", "GRANT", "cap")
    ),
    "meter": Case(f"meter till shop AMOUNT {SERVED} -k alice", balance("shop"), moves=True),
    "reprice": Case(
        f"reprice METER-RECORD AMOUNT {SERVED} -k bob",
        corrected_cost,
        most=lambda each: int(each.words["CHARGED"]) - 1,
    ),
    "limit set": Case(
        "limit set AMOUNT --of-account spare -k alice",
        lambda each: next(row.amount for row in each.state.limits),
    ),
    "netting admit": Case(
        "netting admit IOU tab AMOUNT -k alice",
        lambda each: next(row.maximum_debit for row in each.state.admissions),
        unit="IOU",
    ),
    "netting join": Case(
        "netting join tab till AMOUNT -k alice",
        lambda each: next(row.maximum_debit for row in each.state.members),
        unit="IOU",
        most=lambda each: next(row.maximum_debit for row in each.state.admissions),
    ),
    "quote make": Case(
        "quote make alice AMOUNT --price MODEL:METER=1 -k bob",
        signed(Quote, "cap"),
        names_unit=True,
    ),
    "quote make --price": Case(
        "quote make alice AMOUNT --price MODEL:METER='AMOUNT' -k bob",
        lambda each: Quote.from_hex(each.words["PRINTED"]).signed.lines[0].price,
        names_unit=True,
    ),
    "quote exchange --rate": Case(
        "quote exchange stock shop AMOUNT --rate 'AMOUNT'=ONE-STEP -k bob",
        signed(ExchangeQuote, "give"),
        unit="TOK",
        names_unit=True,
    ),
    "quote exchange": Case(
        "quote exchange stock shop AMOUNT --rate ONE-TOK=ONE-STEP -k bob",
        signed(ExchangeQuote, "cap"),
        unit="TOK",
        names_unit=True,
    ),
    "exchange": Case(
        "exchange till purse AMOUNT --quote PRINTED -k alice",
        balance("shop"),
        moves=True,
        most=signed(ExchangeQuote, "cap"),
    ),
    "unit ceiling": Case(
        "unit ceiling AMOUNT",
        lambda each: next(iter(each.state.unit_controls)).ceiling,
        names_unit=True,
    ),
}


@pytest.fixture
def worlds(
    run: Run, cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[[int], CommandSession]:
    """Creates a `CommandSession` for each round."""
    monkeypatch.setattr(limits, "MIN_NOTICE_NS", -(10**12))  # lets a card take effect in the past

    def make(seed: int) -> CommandSession:
        rng = random.Random(seed)
        # A leading dash would be parsed as an option, so no command can register such a symbol.
        symbol = rng.choice("1A") + "".join(rng.choices(SYMBOL_CHARACTERS, k=10)) + "U"
        exponent = rng.randint(0, limits.MAX_UNIT_EXPONENT)
        units = {symbol: exponent, "TOK": 0, "IOU": exponent}
        world = CommandSession(run, cluster.ledger.state, tmp_path, rng, units)
        written = partial(format_amount, symbol=symbol, exponent=exponent)
        for line in (
            "principal new alice",
            "principal new bob",
            f"unit new {symbol} --exponent {exponent} --issuer alice",
            f"unit new IOU --exponent {exponent} --issuer alice --settled-in {symbol}",
            "unit new TOK --exponent 0 --issuer bob",
            f"account open --unit {symbol} --name till -k alice",
            f"account open --unit {symbol} --name spare -k alice",
            "account open --unit IOU --name tab -k alice",
            "account open --unit TOK --name purse -k alice",
            f"account open --unit {symbol} --name shop -k bob",
            "account open --unit TOK --name stock -k bob",
            f"issue till {written(PLENTY)} -k alice",
            f"issue stock {format_amount(PLENTY, 'TOK', world.units['TOK'])} -k bob",
            f"transfer till spare {written(CHARGED)} -k alice",
            f"transfer till shop {written(PLENTY // 2)} -k alice",
        ):
            world.do(line, 1, symbol)
        one = format_amount(1, symbol, exponent)
        world.words |= {"PAID": world.words["TRANSFER-RECORD"], "ONE-STEP": one, "ONE-TOK": "1 TOK"}
        _offer(world, symbol)
        _owe(world)
        return world

    return make


def _offer(world: CommandSession, symbol: str) -> None:
    """Publishes a card that prices a meter at one minor unit."""
    unit = load_book(world.directory).unit(symbol)
    with Client.from_profile(world.directory, key="bob") as bob:
        model = bob.names.register(NameKind.MODEL, "small").id
        meter = bob.names.register(NameKind.METER, "tokens").id
        line = Price(CardId(bytes(16)), model, meter, 10**6)
        card = bob.cards.publish(unit, [line], effective_in_s=0.01).id
    world.words |= {"MODEL": model.hex(), "METER": meter.hex(), "CARD": card.hex()}


def _owe(world: CommandSession) -> None:
    sides = [world.account(name).account for name in ("spare", "shop")]
    columns = [Amount(CHARGED), Amount(0), Amount(0), TimestampNs(1), TimestampNs(0)]
    claim = ClaimId(b"\x07" * 16)
    world.state.put_claim(ClaimRow(claim, *sides, *columns, ClaimStatus.OPEN))
    world.words["CLAIM"] = claim.hex()


@pytest.mark.extended
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.thorough)])
def test_typed_printed_and_posted_amounts_agree(
    worlds: Callable[[int], CommandSession], seed: int
) -> None:
    world = worlds(seed)
    own = next(iter(world.units))
    for name, case in CASES.items():
        symbol = case.unit or own
        steps = world.rng.randint(2, max(2, case.most(world)))
        world.words["USED"] = f"{world.words['METER']}={steps}"
        refuses_other_units(world, name, case, symbol)
        before = case.value(world) if case.moves else 0
        world.do(case.line, steps, symbol)
        after = case.value(world)
        assert abs(after - before) == steps, (name, case.line, world.out)
        said = format_amount(after if case.says_value else steps, symbol, world.units[symbol])
        assert re.search(rf"(?<![0-9.]){re.escape(said)}(?![\w-])", world.out), (name, world.out)
        if name == "meter":
            world.words["CHARGED"] = str(steps)


def refuses_other_units(world: CommandSession, name: str, case: Case, symbol: str) -> None:
    """Checks that amounts in the wrong unit, or without a unit, are rejected.

    An option inherits the unit of the main amount, so it may omit its own.
    """
    right = format_amount(1, symbol, world.units[symbol])
    other = next(each for each in world.units if each not in {symbol, "IOU"})
    is_option = QUOTED in case.line
    wrongs = [] if is_option else ["12.00", *["12"] * bool(world.units[symbol])]
    if is_option or not case.names_unit:
        wrongs.append(f"3 {other}")
    for wrong in wrongs:
        amounts = ([right], wrong) if is_option else ([wrong], right)
        before = repr(world.state.accounts), world.state.next_sequence_number
        ran = world.run(*world.typed(case.line, *amounts))
        assert ran.exit_code == 2, (name, wrong, ran.out, ran.err)
        assert before == (repr(world.state.accounts), world.state.next_sequence_number)


# These are named like amounts, but are factors without a unit.
FACTORS = {"card publish --rate"}
# Needs a second ledger, so `tests/apps/bridge/test_cross_ledger_payments.py` covers it.
CROSS_LEDGER = {"transfer --at-most"}
# Needs a settled debt, so `test_wires.py` covers it.
WIRES = {"netting received"}
# Needs a file, so `test_account_import.py` covers it.
IMPORTS = {"account import --overdraft"}


def _amounts(command: Any, path: str) -> Iterator[str]:
    """Yields the commands and options that accept an amount, named as in `CASES`."""
    for name, each in getattr(command, "commands", {}).items():
        yield from _amounts(each, f"{path} {name}")
    for param in command.params:
        is_amount = bool(re.search("AMOUNT|PRICE|GIVEN", param.metavar or ""))
        if is_amount or param.name in {"amount", "cap", "maximum", "price", "rate", "debt_limit"}:
            is_option = param.opts[0].startswith("-")
            yield f"{path} {param.opts[0]}" if is_option else path


def test_every_amount_parameter_has_a_test_case() -> None:
    # These pay no one, or have their tests in tests/apps/gateway or tests/cli/admin.
    ours = entries().keys() - {"demo", "bench", "backup", "gateway", "top-up", "shop"}
    there = {each for name in ours for each in _amounts(load(name), name)}
    assert there - {"capture --cap"} == CASES.keys() | FACTORS | CROSS_LEDGER | WIRES | IMPORTS
