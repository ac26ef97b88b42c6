"""A relayer's routes: their terms, funds and startup checks."""

import asyncio
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from tallystick import (
    AccessDenied,
    AccountFlags,
    AccountId,
    AccountRow,
    ConfigurationError,
    Destination,
    HoldRow,
    InvalidArgument,
    KeyRow,
    LimitOf,
    LimitTarget,
    ReturnReason,
    RouteOffer,
    Scope,
    Signer,
    UnitRow,
)
from tallystick.renewals.old_rules import require_rules_for_applications
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick_bridge import limits
from tallystick_bridge.ledger_connections import Ledger
from tallystick_bridge.settings import Settings

_PERCENT_DIGITS: Final = 4  # a percentage with four decimals is parts per million
_DEFAULT_IN_FLIGHT_FACTOR: Final = 10
_STOPS: Final = {
    AccountFlags.SUSPENDED: "suspended",
    AccountFlags.FROZEN: "frozen",
    AccountFlags.CLOSED: "closed",
}


@dataclass(frozen=True, slots=True)
class RouteSide:
    """One side of a route: the relayer's account on one ledger."""

    ledger: Ledger
    account: AccountId
    unit: UnitRow

    def __str__(self) -> str:
        return f"{self.ledger.book.account_name(self.account)}@{self.ledger.name}"

    def format_amount(self, steps: int) -> str:
        return format_amount(steps, self.unit.symbol, self.unit.exponent)

    def parse_amount(self, text: str) -> int:
        """Parses an amount such as `12.50 USD` in this account's unit, and returns it in minor
        units.

        Raises:
            InvalidArgument: The text is malformed or lacks the unit's symbol.
        """
        symbol = self.unit.symbol
        if symbol not in text.upper():
            raise InvalidArgument(f"{text!r} is not an amount in {symbol}, such as '5 {symbol}'.")
        return parse_amount(text, {symbol: self.unit.exponent}, example=symbol).steps

    async def row(self) -> AccountRow:
        return await _own_account(self.ledger, self.account)


@dataclass(frozen=True, slots=True)
class RouteBalances:
    """A route's balances and remaining capacity at one moment.

    Attributes:
        source: The account that payers place holds for.
        target: The account that pays payees.
        room: How much `target` can pay, given its funds and limits.
        obstacle: The reason that the route cannot pay at all, or empty.
        is_safe: Whether the payee's ledger remembers idempotency keys for long enough.
    """

    source: AccountRow
    target: AccountRow
    room: int
    obstacle: str
    is_safe: bool


class Route:
    """One direction of payments between two ledgers, with its terms.

    Create one with `open_route`, which validates it against both ledgers.

    Attributes:
        name: The route's name in the settings.
        source: The account that payers place holds for.
        target: The account that pays payees.
        spare: The account that receives marks.
        terms: The rate, fees and limits.
        max_in_flight: The maximum paid but not yet captured, in the unit of `target`.
        payers: The allowed principals, or None for all.
        payees: The allowed accounts, or None for all.
        arrival_s: The average delivery time of recent payments.
    """

    def __init__(self, settings: Settings, name: str, source: RouteSide, target: RouteSide) -> None:
        """Builds the route's terms from its settings.

        Raises:
            ConfigurationError: An amount or a name is invalid.
        """
        own = self._own = settings.routes[name]
        self.name, self.source, self.target = name, source, target
        self.arrival_s = limits.FIRST_ARRIVAL_S
        self._last_read: tuple[float, RouteBalances] | None = None  # with its monotonic time
        self._position: asyncio.Task[RouteBalances] | None = None
        self._position_s = self._last_began_s = -math.inf  # when those two reads began

        def read(field: str, how: Callable[[str], int], default: int = 0) -> int:
            with _setting_errors(settings, f"routes.{name}.{field}"):
                return default if (text := getattr(own, field)) is None else how(text)

        most = read("max_amount", target.parse_amount)
        self.max_in_flight = read(
            "max_in_flight", target.parse_amount, _DEFAULT_IN_FLIGHT_FACTOR * most
        )
        with _setting_errors(settings, f"routes.{name}.rate"):
            pays, gets = _parse_rate(own.rate, source, target)
        with _setting_errors(settings, f"routes.{name}"):
            here, there = source.ledger, target.ledger
            self.spare = there.book.account(own.spare)
            self.payers = None if own.payers is None else {*map(here.book.principal, own.payers)}
            self.payees = None if own.payees is None else {*map(there.book.account, own.payees)}
            self.terms = RouteOffer(
                from_ledger=here.client.ledger_id,
                agent_account=source.account,
                from_unit=source.unit.unit,
                to_ledger=there.client.ledger_id,
                to_unit=target.unit.unit,
                pays=pays,
                gets=gets,
                fee=read("fee", source.parse_amount),
                fee_ppm=read("fee_percent", _millionths),
                least=read("min_amount", target.parse_amount, 1),
                most=most,
                margin_s=round(min(own.margin_hours * 3_600, 2**31)),
                arrival_ms=0,
                valid_until_ns=0,
                to_symbol=target.unit.symbol,
                to_exponent=target.unit.exponent,
            )
            if self.max_in_flight < most:
                raise InvalidArgument("max_in_flight must be at least max_amount.")
            longest_s = here.genesis.hold_max_lifetime_ns // limits.NS_PER_S
            if self.terms.margin_s + limits.MIN_MARGIN_S > longest_s:
                raise InvalidArgument(
                    f"margin_hours must be below {longest_s / 3600:g}, the maximum hold lifetime "
                    f"on {here.name}."
                )

    def obstacle(self, position: RouteBalances) -> str:
        """Returns the reason that the route makes no offers, or "" if it is open."""
        is_short = position.room < self.terms.least
        return (
            position.obstacle
            or self._closed_reason(self.source.ledger.client.now_ns())
            or (f"the funds or limits of {self.target} are used up" if is_short else "")
        )

    def _closed_reason(self, now_ns: int) -> str:
        """Returns why the relayer's settings keep the route closed, or "" if they do not."""
        if not self._own.open:
            return "it is closed in the settings"
        return "its rate has expired" if now_ns >= self._rate_until_ns else ""

    @property
    def _rate_until_ns(self) -> float:
        until = self._own.rate_until
        return math.inf if until is None else int(until.timestamp()) * limits.NS_PER_S

    def refusal(
        self, hold: HoldRow, destination: Destination, now_ns: int, *, may_pay: bool
    ) -> ReturnReason | None:
        """Returns the reason to return a hold unpaid, or None if it should be paid.

        `now_ns` is the time on the payer's ledger. `may_pay` is whether the payer is in `payers`.
        """
        payee, amount = destination.account, destination.amount
        is_allowed = may_pay and (self.payees is None or payee in self.payees)
        if self._closed_reason(now_ns):
            return ReturnReason.CLOSED
        if not is_allowed or payee in (self.target.account, self.spare):
            return ReturnReason.NOT_ALLOWED
        if not self.terms.least <= amount <= self.terms.most:
            return ReturnReason.AMOUNT
        if hold.captured or hold.maximum < self.terms.price(amount):
            return ReturnReason.PRICE
        is_late = hold.expires_at_ns - now_ns < self.terms.margin_s * limits.NS_PER_S
        return ReturnReason.TOO_LATE if is_late else None

    async def offer(self) -> RouteOffer | None:
        """Returns the route's current offer, or None if the route is closed.

        Raises:
            TallystickError, TimeoutError: A ledger is unreachable.
        """
        position, now_ns = await self._recent_position(), self.source.ledger.client.now_ns()
        if self.obstacle(position):
            return None
        until_ns = min(now_ns + limits.OFFER_LIFE_S * limits.NS_PER_S, self._rate_until_ns)
        return replace(
            self.terms,
            most=min(self.terms.most, position.room),
            arrival_ms=math.ceil(self.arrival_s * 1_000),
            valid_until_ns=int(until_ns),
        )

    async def _recent_position(self) -> RouteBalances:
        try:
            return await asyncio.wait_for(self.position(), limits.OFFER_WAIT_S)
        except TimeoutError:
            if self._last_read is not None:
                read_s, position = self._last_read
                now_s, usual_s = time.monotonic(), read_s - self._last_began_s
                is_overdue = now_s - self._position_s > limits.OVERDUE_POLL_FACTOR * usual_s
                if not is_overdue and now_s - read_s < 2 * limits.POSITION_EVERY_S:
                    return position
            raise

    async def position(self, age_s: float = limits.POSITION_AGE_S) -> RouteBalances:
        """Returns the route's balances and remaining capacity, cached for up to `age_s` seconds.

        Concurrent callers share one read.
        """
        last = self._position
        if last is not None and last.done() and (last.cancelled() or last.exception()):
            age_s = limits.POSITION_AGE_S
        if last is None or (last.done() and time.monotonic() - self._position_s > age_s):
            last = self._position = asyncio.create_task(self._read_position())
            last.add_done_callback(self._remember_position)
            self._position_s = time.monotonic()
        return await asyncio.shield(last)

    def _remember_position(self, read: asyncio.Task[RouteBalances]) -> None:
        has_failed = read.cancelled() or read.exception()
        self._last_read = None if has_failed else (time.monotonic(), read.result())
        self._last_began_s = self._position_s

    async def _read_position(self) -> RouteBalances:
        there = self.target.ledger
        source, target, bounds, status, _ = await asyncio.gather(
            self.source.row(),
            self.target.row(),
            there.client.limits.of_key(signer=there.spender),
            there.client.status(),
            self.source.ledger.client.status(),  # updates the client's ledger time
        )
        spenders = LimitOf.account(target.account), LimitOf.principal(target.owner)
        whose = {each.subject for each in spenders}
        rooms = [
            each.amount - each.used_at(there.client.now_ns())
            for each in bounds
            if (each.target is LimitTarget.KEY or each.subject in whose)
            and each.unit == target.unit
        ]
        obstacle = describe_blocked(self.source, source) or describe_blocked(self.target, target)
        is_safe = status.reference_window_ns >= limits.MIN_REFERENCE_WINDOW_S * limits.NS_PER_S
        if not is_safe:
            obstacle = f"{there.name} keeps idempotency keys for less than an hour"
        return RouteBalances(
            source, target, max(0, min([target.available, *rooms])), obstacle, is_safe
        )


def describe_blocked(end: RouteSide, row: AccountRow) -> str:
    """Describes an account that is suspended, frozen or closed, or returns ""."""
    return next((f"{end} is {word}" for flag, word in _STOPS.items() if row.flags & flag), "")


def check_accounts(settings: Settings, ledgers: dict[str, Ledger]) -> None:
    """Raises ConfigurationError if a ledger is listed twice or routes share an account.

    Uses only the address books. An account can be one route's source and another's target.
    """
    if len({each.client.ledger_id for each in ledgers.values()}) < len(ledgers):
        raise ConfigurationError(
            f"{settings.file}: two entries under ledgers refer to the same ledger."
        )
    users: dict[tuple[str, AccountId], str] = {}
    for name, route in settings.routes.items():
        for role, place in (("from", route.source), ("to", route.target)):
            with _setting_errors(settings, f"routes.{name}.{role}"):
                account, _, ledger = place.partition("@")
                other = users.setdefault((role, ledgers[ledger].book.account(account)), name)
                if other != name:
                    raise InvalidArgument(
                        f"routes.{other} already uses this account in the same role. Use a "
                        "separate account for each route."
                    )


async def open_route(settings: Settings, name: str, ledgers: dict[str, Ledger]) -> Route:
    """Validates a route's keys and accounts against its ledgers, and returns the route.

    Raises:
        ConfigurationError: A setting is invalid.
        TallystickError: A ledger is unreachable.
    """
    own = settings.routes[name]
    here, there = (ledgers[each] for each in own.ledgers)

    async def end(role: str, ledger: Ledger, place: str, signer: Signer, scope: Scope) -> RouteSide:
        with _setting_errors(settings, f"ledgers.{ledger.name}"):
            (key,) = await ledger.client.rows.get(KeyRow, [signer.public_key])
            if key is None or key.scope not in (scope, Scope.OWNER):
                raise InvalidArgument(
                    f"routes.{name} needs a {scope.name} or OWNER key on this ledger."
                )
        with _setting_errors(settings, f"routes.{name}.{role}"):
            account = ledger.book.account(place.partition("@")[0])
            row = await _own_account(ledger, account)
            (unit,) = await ledger.client.confirmed.rows(UnitRow, [row.unit])
            if unit is None or row.flags & (AccountFlags.ISSUANCE | AccountFlags.GRANT):
                raise InvalidArgument(
                    "must be an ordinary account, not an issuance or grant account."
                )
        return RouteSide(ledger, account, unit)

    source, target, status = await asyncio.gather(
        end("from", here, own.source, here.client.signer, Scope.METER),
        end("to", there, own.target, there.spender, Scope.SPEND),
        here.client.status(),
    )
    route = Route(settings, name, source, target)
    with _setting_errors(settings, f"routes.{name}.spare"):
        spare = await _own_account(there, route.spare)
        if spare.unit != target.unit.unit or spare.account == target.account:
            raise InvalidArgument(f"must be a second account in {target.unit.symbol}.")
        netting = await there.client.netting.get(spare.unit)
        if netting is not None and all(each.account != route.spare for each in netting.members):
            raise InvalidArgument(
                "must be a member of the unit's netting system; otherwise the relayer cannot "
                "return payments."
            )
    require_rules_for_applications(status.rules_version, here.name)
    return route


async def _own_account(ledger: Ledger, account: AccountId) -> AccountRow:
    row = await ledger.client.accounts.get(account)
    if row is None or row.owner != ledger.client.principal:
        name = ledger.book.account_name(account)
        raise InvalidArgument(f"the key's owner has no account {name} on {ledger.name}.")
    return row


def _parse_rate(text: str | None, source: RouteSide, target: RouteSide) -> tuple[int, int]:
    """Parses a rate such as `1 USD = 0.92 EUR` into `(pays, gets)` in minor units."""
    here, there = source.unit.symbol, target.unit.symbol
    if text is None and here != there:
        raise InvalidArgument(
            f"a rate is required because the units differ, such as '100 {here} = 710 {there}'."
        )
    left, _, right = (f"1 {here} = 1 {there}" if text is None else text).partition("=")
    pays, gets = source.parse_amount(left), target.parse_amount(right)
    if not pays or not gets:
        raise InvalidArgument("neither side of the rate can be zero.")
    return pays, gets


def _millionths(percent: str) -> int:
    return parse_amount(percent.replace("%", ""), {"%": _PERCENT_DIGITS}, unit="%").steps


@contextmanager
def _setting_errors(settings: Settings, place: str) -> Iterator[None]:
    """Converts errors raised in the `with` body to a ConfigurationError that names the setting."""
    try:
        yield
    except (InvalidArgument, AccessDenied) as error:
        # clock skew is not a settings error, and may be temporary
        if isinstance(error, AccessDenied) and error.is_token_invalid:
            raise
        raise ConfigurationError(f"{settings.file}: {place}: {error.details}") from error
