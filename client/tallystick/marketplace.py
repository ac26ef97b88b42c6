"""Sets up an internal marketplace on a ledger from a plan file.

In an internal marketplace, a company's labs sell to its business units. The TOML *plan*, written by
`tallystick genesis new --template marketplace`, lists a market that registers the standard names, a
treasury that issues the units, and the labs and business units with their accounts and keys.
`SetUp` applies the plan. It is idempotent, so you can rerun it after a failure or after extending
the plan.

Each step is one envelope, which is written to a journal next to the plan before it is sent. A later
run resends the same bytes, and the ledger returns the original results, executes them now, or
reports that they have expired.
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
from tallystick.texts.amounts import parse_amount
from tallystick.texts.text_files import read_json, read_text, write_text
from tallystick_ledger.config.settings import format_validation_error
from tallystick_ledger.config.toml_json_parsing import did_you_mean, parse_toml, toml_error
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
_PRIVATE: Final = 0o600  # the journal reveals budgets, which are private on the ledger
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
    """The names, units, sellers, buyers and budgets of a marketplace.

    `labs` sell and `business_units` buy. By symbol, `units` gives the number of decimals and
    `budgets` the minor units that each business unit receives.
    """

    names: Mapping[NameKind, tuple[str, ...]]
    units: Mapping[str, int]
    labs: tuple[str, ...]
    business_units: tuple[str, ...]
    budgets: Mapping[str, int]

    @property
    def principals(self) -> tuple[str, ...]:
        """The names of all principals in the plan, in registration order."""
        return (MARKET, TREASURY, *self.labs, *self.business_units)

    @property
    def accounts(self) -> tuple[str, ...]:
        """The names of all accounts in the plan, as `owner.SYMBOL`."""
        owners = (*self.labs, *self.business_units)
        return tuple(f"{owner}.{symbol}" for owner in owners for symbol in self.units)


class _PlanTable(BaseModel):
    """The base model for the plan file's tables, which rejects unknown keys."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)


def _check_word(text: str) -> str:
    """Validates a meter, tier or region name, whose registration is permanent."""
    try:
        return Name(NameKind.METER, text.strip()).text
    except LedgerError as error:
        raise ValueError(f"cannot be registered: {error}") from error


def _check_principal(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise ValueError(f"must be 1 to 32 characters from a-z, 0-9 and dashes, not {name!r}")
    return name


_Word = Annotated[str, AfterValidator(_check_word)]
_PrincipalName = Annotated[str, AfterValidator(_check_principal)]


class _NamesTable(_PlanTable):
    meters: list[_Word] = []
    tiers: list[_Word] = []
    regions: list[_Word] = []


class _UnitTable(_PlanTable):
    decimals: int = Field(ge=0, le=MAX_UNIT_EXPONENT)


class _SellersTable(_PlanTable):
    names: list[_PrincipalName] = []


class _BuyersTable(_PlanTable):
    names: list[_PrincipalName] = []
    budgets: dict[str, object] = {}


class _PlanLines(_PlanTable):
    names: _NamesTable = _NamesTable()
    units: dict[str, _UnitTable]
    labs: _SellersTable = _SellersTable()
    buyers: _BuyersTable = Field(default=_BuyersTable(), alias="business-units")


def read_plan(path: Path) -> Plan:
    """Reads and validates a marketplace plan file.

    Raises:
        ConfigurationError: The file is missing or invalid. The message gives the line number.
    """
    text = read_text(path)
    try:
        return _build_plan(text, _PlanLines.model_validate(parse_toml(text)))
    except ValidationError as error:
        found = format_validation_error(_PlanLines, error.errors(), path=path, text=text)
        raise ConfigurationError(f"{found}.") from error
    except SavedTextError as error:
        raise ConfigurationError(f"{path}: {error}.") from error


def _build_plan(text: str, lines: _PlanLines) -> Plan:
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
            symbol: _parse_budget(text, symbol, said, units)
            for symbol, said in lines.buyers.budgets.items()
        },
    )
    for name in plan.principals:
        if plan.principals.count(name) > 1:
            raise SavedTextError(f"duplicate principal name {name}; rename one of them")
    return plan


def _parse_budget(text: str, symbol: str, said: object, units: Mapping[str, int]) -> int:
    """Parses a budget from the plan and returns it in minor units.

    A budget must be a string or an integer, because floats lose precision.
    """
    keys = ("business-units", "budgets", symbol)
    if symbol not in units:
        known = did_you_mean(symbol, units)
        raise toml_error(text, keys, f"uses a unit that is not listed in [units]{known}")
    if type(said) is not int and not isinstance(said, str):
        raise toml_error(text, keys, 'must be an amount in quotes, such as "1000"')
    try:
        amount = parse_amount(str(said), units, unit=symbol, example=symbol)
    except InvalidArgument as error:
        reason = f"is not a valid amount: {error.details} {error.advice.removesuffix('.')}"
        raise toml_error(text, keys, reason) from error
    if amount.symbol != symbol:
        raise toml_error(text, keys, f"must be an amount of {symbol}, not of {amount.symbol}")
    return amount.steps


@dataclass(slots=True)
class Journal:
    """A file that records each setup step, so that an interrupted run can resume.

    Attributes:
        path: The journal file.
        steps: For each step name, its envelope, the ID that it creates, and whether it is done.
    """

    path: Path
    steps: dict[str, dict[str, Any]] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> "Journal":
        """Reads a journal, or returns an empty one if the file does not exist.

        Raises:
            ConfigurationError: The file is corrupt.
        """
        if not path.exists():
            return cls(path)
        steps = read_json(path)
        if not isinstance(steps, dict):
            raise ConfigurationError(f"{path} is not a valid journal file.")
        return cls(path, steps)

    def note(self, step: str, sealed: bytes, made: bytes, *, done: bool) -> None:
        self.steps[step] = {"envelope": sealed.hex(), "made": made.hex(), "done": done}
        try:
            write_text(self.path, json.dumps(self.steps, indent=1) + "\n", mode=_PRIVATE)
        except OSError as error:
            raise ConfigurationError(f"{self.path} cannot be written: {error.strerror}.") from error


@dataclass(slots=True)
class SetUp:
    """Creates the principals, keys, units and accounts of a marketplace plan.

    Concurrent runs are not supported. `client` must sign as an operator. `journal` holds the steps
    of earlier runs, and `made` those that this run completed. `keys` is the directory of the
    principals' key files.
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
        """Runs every step of the plan that is not yet done.

        Raises:
            TallystickError: A step failed. Fix the cause and run again.
        """
        owners = {name: self._ensure_principal(name) for name in self.plan.principals}
        self.principals = {name: owner.principal for name, owner in owners.items()}
        treasury = owners[TREASURY]
        for symbol, decimals in self.plan.units.items():
            record = build(Unit, symbol, decimals, treasury.principal)
            made = self._run_step_once(
                f"unit {symbol}", self.client.signer, partial(_create, record)
            )
            self._check_decimals(symbol)
            self.units[symbol] = UnitId(made)
        for name in self.plan.labs:
            self._ensure_keys(owners[name], Scope.PRICE, Scope.METER)
            self._ensure_accounts(owners[name])
        for name in self.plan.business_units:
            self._ensure_keys(owners[name], Scope.SPEND)
            self._ensure_accounts(owners[name])
            self._fund(name, treasury)
        self._register_words(owners)

    def _check_decimals(self, symbol: str) -> None:
        """Raises ConfigurationError if the plan changes a registered unit's decimals."""
        sealed = bytes.fromhex(self.journal.steps[f"unit {symbol}"]["envelope"])
        registered = decode(bytes(Envelope.parse(sealed).records))
        if isinstance(registered, Unit) and registered.exponent != self.plan.units[symbol]:
            raise ConfigurationError(
                f"The plan gives {symbol} {self.plan.units[symbol]} decimals, but it is "
                f"registered with {registered.exponent}, which cannot be changed.",
                advice="Correct the plan, or register a unit with a different symbol.",
            )

    def _ensure_principal(self, name: str) -> Signer:
        path = self.keys / f"{name}.key"
        held = existing_or_new(path, name)

        def register(draft: Draft) -> bytes:
            principal = PrincipalId(draft.next_id())
            possession = prove_possession(held.key, draft.ledger_id, principal)
            kind = PrincipalType.ORGANISATION
            draft.add(build(Principal, kind, held.key.public_key, possession, principal))
            return principal

        principal = PrincipalId(
            self._run_step_once(f"principal {name}", self.client.signer, register)
        )
        if held.principal != principal:
            write_key_file(path, KeyFile(held.key, principal, name), replace=True)
        return Signer(held.key, principal, name)

    def _ensure_keys(self, owner: Signer, *scopes: Scope) -> None:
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

            self._run_step_once(f"key {name}", owner, add)
            if held.principal != owner.principal:
                write_key_file(path, KeyFile(held.key, owner.principal, name), replace=True)

    def _ensure_accounts(self, owner: Signer) -> None:
        for symbol, unit in self.units.items():
            name = f"{owner.name}.{symbol}"
            record = build(Account, AccountOperation.OPEN, unit)
            made = self._run_step_once(f"account {name}", owner, partial(_create, record))
            self.accounts[name] = (AccountId(made), symbol)

    def _fund(self, name: str, treasury: Signer) -> None:
        for symbol, steps in self.plan.budgets.items():
            if not steps:
                continue
            account, _ = self.accounts[f"{name}.{symbol}"]
            record = build(Issue, self.units[symbol], account, Amount(steps))
            self._run_step_once(f"budget {name}.{symbol}", treasury, partial(_create, record))

    def _register_words(self, owners: Mapping[str, Signer]) -> None:
        """Registers the plan's meter, tier, region and provider names that are missing.

        Names are looked up on the ledger, so they need no journal entry.
        """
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

    def _run_step_once(self, step: str, signer: Signer, fill: Callable[[Draft], bytes]) -> bytes:
        """Runs a setup step at most once, and returns the ID of the object that the step
        created.
        """
        noted = self.journal.steps.get(step)
        if noted is not None:
            made, sealed = bytes.fromhex(noted["made"]), bytes.fromhex(noted["envelope"])
            if noted["done"] or self._is_taken(sealed, signer):
                if not noted["done"]:
                    self._mark_done(step, sealed, made)
                return made
        draft = self.client.draft(signer)
        made = fill(draft)
        sealed = draft.seal(atomic=True).envelope
        self.journal.note(step, sealed, made, done=False)
        self.client.submit(sealed, signer=signer).require_ok()
        self._mark_done(step, sealed, made)
        return made

    def _is_taken(self, sealed: bytes, signer: Signer) -> bool:
        """Resubmits an envelope saved in the setup journal, and returns whether it took effect."""
        try:
            self.client.submit(sealed, signer=signer).require_ok()
        except OutcomeUnknown:
            raise  # it may still be committed, even if one node rejected it
        except (TooLate, RecordRefused):
            return False  # it changed nothing and never will
        except Refused as error:
            if error.retryable:
                raise  # not committed this time, but possibly in an earlier run
            return False
        return True

    def _mark_done(self, step: str, sealed: bytes, made: bytes) -> None:
        self.journal.note(step, sealed, made, done=True)
        self.made.append(step)


def _create(record: Record, draft: Draft) -> bytes:
    return draft.add_creating(record)
