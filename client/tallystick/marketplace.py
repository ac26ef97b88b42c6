"""Sets up an internal marketplace on a running ledger: participants, units, accounts and budgets.

The labs of a company sell to its business units on a ledger of their own. A *plan* (TOML, written
by `tallystick genesis new --template marketplace`) lists a market that registers the standard
names, a treasury that issues the units, and labs and business units with accounts and keys. `SetUp`
carries it out. You can run it again at any time, after a failure or when you have extended the
plan: it does only what is missing, and nothing twice.

Each step is one envelope, which is written to the journal beside the plan before it is sent. A
later run sends the same bytes again: the ledger answers with the first results if they took effect,
executes them now, or answers that they have expired.
"""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationError

from tallystick.building.draft import Draft, build
from tallystick.errors import (
    ConfigurationError,
    InvalidArgument,
    OutcomeUnknown,
    RecordRefused,
    Refused,
    TooLate,
)
from tallystick.keys.keyfile import KeyFile, Signer, existing_or_new, write_key_file
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.amounts import parse_amount
from tallystick.texts.text_files import read_json, read_text, write_text
from tallystick_ledger.config.documents import did_you_mean, parse_toml, toml_error
from tallystick_ledger.config.settings import complaint
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError, SavedTextError
from tallystick_ledger.ids import AccountId, Amount, PrincipalId, UnitId
from tallystick_ledger.limits import MAX_UNIT_EXPONENT
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    Issue,
    Key,
    KeyOperation,
    Name,
    NameKind,
    Principal,
    PrincipalType,
    Record,
    Scope,
    Unit,
    decode,
)
from tallystick_ledger.records.unit import encode_symbol
from tallystick_ledger.signing.keys import prove_possession

if TYPE_CHECKING:
    from tallystick.client import Client

PLAN_FILE: Final = "marketplace.toml"
JOURNAL_SUFFIX: Final = ".journal.json"
_PRIVATE: Final = 0o600  # envelopes say who got how much, which the ledger does not tell all
KEYS: Final = KEYS_DIRECTORY
# The principal that registers the names, and the one that issues the units.
MARKET: Final = "market"
TREASURY: Final = "treasury"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")
_NAME_KINDS: Final = {
    "meters": NameKind.METER,
    "tiers": NameKind.TIER,
    "regions": NameKind.REGION,
}

TEMPLATE: Final = """\
# The plan of an internal marketplace: the labs of a group sell to its business units.
# `tallystick marketplace set-up` registers all of it on a running ledger. You can add to the plan
# and run the command again.

# Names that all price lists use. They belong to the principal "market".
[names]
meters = ["input", "output", "cache_read", "cache_write", "reasoning", "gpu_second", "data_gb"]
tiers = ["standard", "batch", "priority"]
regions = ["eu", "us"]

# Currencies and tokens, issued by the principal "treasury", with their decimal places.
[units.USD]
decimals = 9

[units.TOKEN]
decimals = 0

# The sellers. Each gets an account in each unit, such as "lab-research.USD", and two keys for daily
# work: PRICE publishes rate cards, METER bills.
[labs]
names = ["lab-research", "lab-speech"]

# The buyers. Each gets an account in each unit, a SPEND key and, once, the budgets.
[business-units]
names = ["unit-sales", "unit-support"]
budgets = { USD = "1000", TOKEN = "50000000" }
"""


@dataclass(frozen=True, slots=True)
class Plan:
    """The content of a plan.

    Attributes:
        names: Texts to register, by kind.
        units: Decimals, by symbol.
        labs: Principals that sell.
        business_units: Principals that buy.
        budgets: How much each of these gets, in the smallest step, by symbol.
    """

    names: Mapping[NameKind, tuple[str, ...]]
    units: Mapping[str, int]
    labs: tuple[str, ...]
    business_units: tuple[str, ...]
    budgets: Mapping[str, int]

    @property
    def principals(self) -> tuple[str, ...]:
        """All principals, in the order of registration."""
        return (MARKET, TREASURY, *self.labs, *self.business_units)

    @property
    def accounts(self) -> tuple[str, ...]:
        """The names of all accounts: one of each unit for each lab and business unit."""
        owners = (*self.labs, *self.business_units)
        return tuple(f"{owner}.{symbol}" for owner in owners for symbol in self.units)


class _Lines(BaseModel):
    """A section of the file, without unknown lines and with values of the right types."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)


def _check_word(text: str) -> str:
    """Checks a name that will be registered for good, such as for invisible characters."""
    try:
        return Name(NameKind.METER, text.strip()).text
    except LedgerError as error:
        raise ValueError(f"cannot be registered: {error}") from error


def _check_principal(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise ValueError(f"must have 1 to 32 letters a-z, digits and dashes, unlike {name!r}")
    return name


_Word = Annotated[str, AfterValidator(_check_word)]
_PrincipalName = Annotated[str, AfterValidator(_check_principal)]


class _Words(_Lines):
    meters: list[_Word] = []
    tiers: list[_Word] = []
    regions: list[_Word] = []


class _Unit(_Lines):
    decimals: int = Field(ge=0, le=MAX_UNIT_EXPONENT)


class _Sellers(_Lines):
    names: list[_PrincipalName] = []


class _Buyers(_Lines):
    names: list[_PrincipalName] = []
    budgets: dict[str, object] = {}


class _PlanLines(_Lines):
    names: _Words = _Words()
    units: dict[str, _Unit]
    labs: _Sellers = _Sellers()
    buyers: _Buyers = Field(default=_Buyers(), alias="business-units")


def read_plan(path: Path) -> Plan:
    """Reads a plan.

    Raises:
        ConfigurationError: There is no such file, or it has an error, which the message names with
            its line.
    """
    text = read_text(path)
    try:
        return _plan(text, _PlanLines.model_validate(parse_toml(text)))
    except ValidationError as error:
        found = complaint(_PlanLines, error.errors(), path=path, text=text)
        raise ConfigurationError(f"{found}.") from error
    except SavedTextError as error:
        raise ConfigurationError(f"{path}: {error}.") from error


def _plan(text: str, lines: _PlanLines) -> Plan:
    units = {symbol: unit.decimals for symbol, unit in lines.units.items()}
    for symbol in units:
        try:
            encode_symbol(symbol)
        except LedgerError as error:
            reason = "must have a symbol of 1 to 16 characters A-Z 0-9 . - _"
            raise toml_error(text, ["units", symbol], reason) from error
    plan = Plan(
        {kind: tuple(getattr(lines.names, name)) for name, kind in _NAME_KINDS.items()},
        units,
        tuple(lines.labs.names),
        tuple(lines.buyers.names),
        {
            symbol: _steps(text, symbol, said, units)
            for symbol, said in lines.buyers.budgets.items()
        },
    )
    for name in plan.principals:
        if plan.principals.count(name) > 1:
            raise SavedTextError(f"two principals are called {name}; choose another name for one")
    return plan


def _steps(text: str, symbol: str, said: object, units: Mapping[str, int]) -> int:
    """Reads a budget: a text, to avoid floats, or a whole number."""
    keys = ("business-units", "budgets", symbol)
    if symbol not in units:
        known = did_you_mean(symbol, units)
        raise toml_error(text, keys, f"is in a unit that [units] does not have{known}")
    if type(said) is not int and not isinstance(said, str):
        raise toml_error(text, keys, 'must be an amount in quotes, such as "1000"')
    try:
        amount = parse_amount(str(said), units, unit=symbol, example=symbol)
    except InvalidArgument as error:
        reason = f"is not an amount: {error.details} {error.advice.removesuffix('.')}"
        raise toml_error(text, keys, reason) from error
    if amount.symbol != symbol:
        raise toml_error(text, keys, f"must be an amount of {symbol}, not of {amount.symbol}")
    return amount.steps


@dataclass(slots=True)
class Journal:
    """The steps that were begun, the ids that they make, and whether they are known to be done.

    Attributes:
        path: Its file.
        steps: By name: the envelope, the id that it makes, and whether it is known to be done.
    """

    path: Path
    steps: dict[str, dict[str, Any]] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> "Journal":
        """Reads the journal; returns an empty one if there is no file.

        Raises:
            ConfigurationError: It is damaged.
        """
        if not path.exists():
            return cls(path)
        steps = read_json(path)
        if not isinstance(steps, dict):
            raise ConfigurationError(f"{path} is not a journal.")
        return cls(path, steps)

    def note(self, step: str, sealed: bytes, made: bytes, *, done: bool) -> None:
        """Writes a step to the file, atomically."""
        self.steps[step] = {"envelope": sealed.hex(), "made": made.hex(), "done": done}
        try:
            write_text(self.path, json.dumps(self.steps, indent=1) + "\n", mode=_PRIVATE)
        except OSError as error:
            raise ConfigurationError(f"{self.path} cannot be written: {error.strerror}.") from error


@dataclass(slots=True)
class SetUp:
    """Carries out a plan. Only one run at a time.

    Attributes:
        client: Signs as an operator.
        plan: The plan.
        journal: The steps of earlier runs.
        keys: The directory with the principals' keys.
        made: The steps that this run has done.
        units, accounts, principals: Ids, by symbol and name.
    """

    client: "Client"
    plan: Plan
    journal: Journal
    keys: Path
    made: list[str] = field(default_factory=list)
    units: dict[str, UnitId] = field(default_factory=dict)
    accounts: dict[str, tuple[AccountId, str]] = field(default_factory=dict)
    principals: dict[str, PrincipalId] = field(default_factory=dict)

    def run(self) -> None:
        """Does all missing steps.

        Raises:
            TallystickError: A step failed; run it again when the cause is fixed.
        """
        owners = {name: self._registered(name) for name in self.plan.principals}
        self.principals = {name: owner.principal for name, owner in owners.items()}
        treasury = owners[TREASURY]
        for symbol, decimals in self.plan.units.items():
            record = build(Unit, symbol, decimals, treasury.principal)
            made = self._once(f"unit {symbol}", self.client.signer, partial(_create, record))
            self._check_decimals(symbol)
            self.units[symbol] = UnitId(made)
        for name in self.plan.labs:
            self._keys_of(owners[name], Scope.PRICE, Scope.METER)
            self._accounts_of(owners[name])
        for name in self.plan.business_units:
            self._keys_of(owners[name], Scope.SPEND)
            self._accounts_of(owners[name])
            self._fund(name, treasury)
        self._register_words(owners)

    def _check_decimals(self, symbol: str) -> None:
        """Raises an error if the plan gives a unit other decimals than it is registered with."""
        sealed = bytes.fromhex(self.journal.steps[f"unit {symbol}"]["envelope"])
        registered = decode(bytes(Envelope.parse(sealed).records))
        if isinstance(registered, Unit) and registered.exponent != self.plan.units[symbol]:
            raise ConfigurationError(
                f"The plan gives {symbol} {self.plan.units[symbol]} decimals, but it is registered "
                f"with {registered.exponent}, for good.",
                advice="Correct the plan, or register a unit of another name.",
            )

    def _registered(self, name: str) -> Signer:
        path = self.keys / f"{name}.key"
        held = existing_or_new(path, name)

        def register(draft: Draft) -> bytes:
            principal = PrincipalId(draft.next_id())
            possession = prove_possession(held.key, draft.ledger_id, principal)
            kind = PrincipalType.ORGANISATION
            draft.add(build(Principal, kind, held.key.public_key, possession, principal))
            return principal

        principal = PrincipalId(self._once(f"principal {name}", self.client.signer, register))
        if held.principal != principal:
            write_key_file(path, KeyFile(held.key, principal, name), replace=True)
        return Signer(held.key, principal, name)

    def _keys_of(self, owner: Signer, *scopes: Scope) -> None:
        for scope in scopes:
            name = f"{owner.name}.{scope.name.lower()}"
            path = self.keys / f"{name}.key"
            held = existing_or_new(path, name)

            def add(draft: Draft, held: KeyFile = held, scope: Scope = scope) -> bytes:
                public_key = held.key.public_key
                possession = prove_possession(held.key, draft.ledger_id, owner.principal)
                operation = KeyOperation.ADD
                draft.add(build(Key, operation, public_key, owner.principal, scope, possession))
                return b""

            self._once(f"key {name}", owner, add)
            if held.principal != owner.principal:
                write_key_file(path, KeyFile(held.key, owner.principal, name), replace=True)

    def _accounts_of(self, owner: Signer) -> None:
        for symbol, unit in self.units.items():
            name = f"{owner.name}.{symbol}"
            record = build(Account, AccountOperation.OPEN, unit)
            made = self._once(f"account {name}", owner, partial(_create, record))
            self.accounts[name] = (AccountId(made), symbol)

    def _fund(self, name: str, treasury: Signer) -> None:
        for symbol, steps in self.plan.budgets.items():
            account, _ = self.accounts[f"{name}.{symbol}"]
            record = build(Issue, self.units[symbol], account, Amount(steps))
            self._once(f"budget {name}.{symbol}", treasury, partial(_create, record))

    def _register_words(self, owners: Mapping[str, Signer]) -> None:
        """Registers missing names. These are found by their texts, without the journal."""
        words = [(kind, text) for kind, texts in self.plan.names.items() for text in texts]
        for name, wanted in (
            (MARKET, words),
            *((lab, [(NameKind.PROVIDER, lab)]) for lab in self.plan.labs),
        ):
            there = {
                (kind, each.text)
                for kind in {kind for kind, _ in wanted}
                for each in self.client.names(kind)
                if each.owner == owners[name].principal
            }
            missing = [each for each in wanted if each not in there]
            if missing:
                self.client.names.ensure(missing, signer=owners[name])
                self.made += [f"name {text}" for _, text in missing]

    def _once(self, step: str, signer: Signer, fill: Callable[[Draft], bytes]) -> bytes:
        """Does a step unless it is already done; returns the id that it made."""
        noted = self.journal.steps.get(step)
        if noted is not None:
            made, sealed = bytes.fromhex(noted["made"]), bytes.fromhex(noted["envelope"])
            if noted["done"] or self._is_taken(sealed, signer):
                if not noted["done"]:
                    self._note_done(step, sealed, made)
                return made
        draft = self.client.draft(signer)
        made = fill(draft)
        sealed = draft.seal(atomic=True).envelope
        self.journal.note(step, sealed, made, done=False)
        self.client.submit(sealed, signer=signer).require_ok()
        self._note_done(step, sealed, made)
        return made

    def _is_taken(self, sealed: bytes, signer: Signer) -> bool:
        """Sends an earlier run's envelope again; returns whether it took effect, then or now."""
        try:
            self.client.submit(sealed, signer=signer).require_ok()
        except OutcomeUnknown:
            raise  # it may still be ordered, even if one node has refused it
        except (TooLate, RecordRefused):
            return False  # it changed nothing and never will
        except Refused as error:
            if error.retryable:
                raise  # nothing was ordered this time, but perhaps in an earlier run
            return False
        return True

    def _note_done(self, step: str, sealed: bytes, made: bytes) -> None:
        self.journal.note(step, sealed, made, done=True)
        self.made.append(step)


def _create(record: Record, draft: Draft) -> bytes:
    return draft.add_creating(record)
