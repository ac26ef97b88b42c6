"""Cross-ledger payments: `client.bridges`.

    await client.bridges.introduce(Path("provider.json").read_text(), "provider@north")
    await client.bridges.introduce(Path("swift.json").read_text(), "swift")
    await client.bridges.send("provider@north", 9_000, from_account="alice.usd", at_most=1_300)

The payer places a hold for a relayer, naming the payee and the amount. The relayer either pays the
payee on the other ledger and captures the hold, or releases it. The payer watches its own ledger
for the outcome. It needs no connection to the other ledger, because the relayer supplies a receipt
signed by that ledger's nodes.

Amounts are in the payee's minor units, and prices are in the payer's.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.building.draft import build, require_amount
from tallystick.building.references import Reference, reference_number, resolve_reference
from tallystick.cross_ledger.address_book import PROBABLY_FORGED, RemoteAddressBook, share_id_prefix
from tallystick.cross_ledger.history_search import first_confirmed
from tallystick.cross_ledger.introductions import Introduction, make_introduction
from tallystick.cross_ledger.payment_outcomes import OutcomeTracker
from tallystick.cross_ledger.payments import BegunPayment, BridgedPayment, Route, key_conflict
from tallystick.cross_ledger.route_offers import MAX_DELIVERED
from tallystick.cross_ledger.routing import RouteRequest, route_sort_key
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    InvalidArgument,
    NoRoute,
    ReferenceUsed,
    TallystickError,
)
from tallystick.errors.key_lookups import KeyLookup
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.resources.accounts import Accounts
from tallystick.resources.base import Resource
from tallystick.resources.payments import Payments
from tallystick.resources.proofs import Proofs
from tallystick.resources.units import Units
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import NS_PER_S, AccountId, Amount, HoldId, UnitId
from tallystick_ledger.records import Destination, Kind, Reserve
from tallystick_ledger.signing.keys import SigningKey


class Bridges(Resource):
    """Pays accounts on other ledgers through relayers."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._known = RemoteAddressBook(connection.ids.directory)
        self._units: dict[AccountId, UnitId] = {}
        self._of_loop: OutcomeTracker | None = None

    async def introduction(
        self,
        account: AccountId | str,
        *,
        name: str = "",
        ledger_name: str = "",
        url: str = "",
        signer: Signer | None = None,
    ) -> Introduction:
        """Creates a signed introduction that lets others pay one of your accounts.

        Share the result's `text` with your payers.

        Args:
            account: The account to be paid.
            name: A suggested name for the account. Defaults to its local name up to the first dot.
            ledger_name: A suggested name for this ledger. Defaults to the last part of its origin.
            url: The relayer's URL. Leave it empty for a payee.
            signer: A key of the account's owner. For a relayer, the key that signs its offers.

        Raises:
            InvalidArgument: The key cannot read the account, the unit's decimals are unknown, or a
                name or the URL is invalid.
            ConfigurationError: The client was not given the genesis.
        """
        account, book = self._ids.account(account), self._ids.book
        unit = await self._account_unit(account, signer)
        record = await Units(self._connection).registered(unit, signer=signer)
        decimals = self._ids.decimals(unit) if record is None else (record.symbol, record.exponent)
        called = book.account_name(account)
        return make_introduction(
            self._connection.signers.get(signer).key,
            await Proofs(self._connection).members(),
            account,
            unit,
            *decimals,
            name=name or (called.partition(".")[0] if called in book.accounts else "payee"),
            ledger_name=ledger_name,
            url=url,
        )

    async def introduce(
        self, introduction: Introduction | str, name: str = "", *, replace: bool = False
    ) -> str:
        """Verifies a relayer's or payee's introduction and adds it to the address book.

        Anyone can sign an introduction, so confirm its `fingerprint` with the owner. No node is
        contacted. A client without an address book keeps the introduction in memory.

        Args:
            introduction: The file's text, or the result of `Introduction.parse`.
            name: A name like `provider@north` for a payee on another ledger, or like `swift` for a
                relayer on this one. For a payee, defaults to the name in the introduction.
            replace: Whether to allow a change of the name's account, unit, key, ledger or URL.

        Returns:
            The name under which the introduction was saved.

        Raises:
            InvalidArgument: The introduction is invalid, or the name is unsuitable or already
                taken.
            ConfigurationError: The address book cannot be written.
        """
        if isinstance(introduction, str):
            introduction = Introduction.parse(introduction)
        is_here = introduction.ledger_id == self._connection.ledger_id
        if is_here and not introduction.url:
            raise InvalidArgument(
                "This account is on your own ledger and is not a relayer: its introduction has "
                "no URL.",
                advice=f"Pay it directly: tallystick account add NAME {introduction.account.hex()}",
            )
        if is_here and not name:  # otherwise a payee could pose as the cheapest relayer
            raise InvalidArgument(
                "This introduction is for a relayer, not a payee. Adding it trusts the relayer "
                "with payments to any payee.",
                advice="To add it anyway, give it a name: tallystick introduce FILE --as NAME",
            )
        if not is_here and share_id_prefix(introduction.ledger_id, self._connection.ledger_id):
            raise InvalidArgument(
                "Suspicious introduction: its ledger ID has the same prefix as your own ledger's "
                "ID.",
                advice=PROBABLY_FORGED,
            )
        name = name or f"{introduction.name}@{introduction.ledger_name}"
        if is_here == ("@" in name):
            raise InvalidArgument(
                f"Invalid name: {name!r}. This is a relayer on your own ledger, so its name must "
                "not contain @."
                if is_here
                else f"Invalid name: {name!r}. This account is on another ledger, so its name must "
                "contain @.",
                advice="Use a name like provider@north for a payee, or like swift for a relayer.",
            )
        book = self._ids.book
        if name in book.accounts and book.accounts[name].id != introduction.account:
            raise InvalidArgument(
                f"The address book already uses the name {name} for a different account.",
                advice="Choose another name.",
            )
        noted = book.units.get(book.symbol(introduction.unit)) if is_here else None
        if noted is not None and noted.exponent != introduction.exponent:
            raise InvalidArgument(
                f"The introduction says that {introduction.symbol} has {introduction.exponent} "
                f"decimals, but the address book says {noted.exponent}."
            )
        self._known.add(name, introduction, replace=replace)
        return name

    async def routes(
        self,
        payee: str,
        amount: int,
        from_account: AccountId | str,
        *,
        spend: bool = False,
        at_most: int | None = None,
        via: str = "",
        patience_s: float = limits.DEFAULT_PATIENCE_S,
        most_held_s: float = limits.DEFAULT_MOST_HELD_S,
        signer: Signer | SigningKey | None = None,
    ) -> list[Route]:
        """Returns the available routes to a payee on another ledger, best first.

        Fetches offers from all known relayers, without revealing the payee or the amount.

        Args:
            payee: The payee's name in the address book, such as `provider@north`.
            amount: The amount that the payee receives.
            from_account: The account to debit.
            spend: If true, `amount` is instead the most that the payer spends, including the fee.
            at_most: The maximum price, or None for no limit.
            via: The name of the only relayer to use. Defaults to all relayers.
            patience_s: How many seconds the relayer has to start paying.
            most_held_s: The maximum time, in seconds, that funds stay on hold if the relayer does
                nothing. The hold lasts for the relayer's margin plus `patience_s`.
            signer: The key that reads the account.

        Returns:
            Each relayer's best route, cheapest first. The list is never empty.

        Raises:
            NoRoute: No relayer offers a route. The error gives the reason for each relayer.
            InvalidArgument: A name is not in the address book, or a number is out of range.
        """
        introduced = self._resolve_payee(payee, 1 if spend else amount)
        if not 1 <= patience_s < math.inf or not most_held_s > 0:
            raise InvalidArgument(
                "patience_s must be at least 1 second, and most_held_s must be positive."
            )
        if genesis := self._connection.genesis:
            longest_s = genesis.hold_max_lifetime_ns / NS_PER_S
            most_held_s = min(most_held_s, longest_s)
        highest = None if at_most is None else require_amount(at_most)
        wish = RouteRequest(
            payee, introduced, require_amount(amount), spend, highest, patience_s, most_held_s
        )
        if "@" in via:
            raise InvalidArgument(
                f"Invalid relayer name: {via!r}. A relayer's name does not contain @."
            )
        agents = {via: self._known.get(via)} if via else self._known.relayers()
        unit = await self._account_unit(self._ids.account(from_account), signer)
        # If the cached offers contain no route, fetch fresh ones.
        for since_s in (None, asyncio.get_running_loop().time()):
            asked = (self._find_route(wish, *each, unit, since_s) for each in agents.items())
            found = await asyncio.gather(*asked)
            if routes := [each for each in found if isinstance(each, Route)]:
                return sorted(routes, key=route_sort_key)
        raise NoRoute(payee, dict(zip(agents, map(str, found), strict=True)))

    async def send(
        self,
        payee: str,
        amount: int,
        *,
        from_account: AccountId | str,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        at_most: int | None = None,
        via: str = "",
        route: Route | None = None,
        patience_s: float = limits.DEFAULT_PATIENCE_S,
        most_held_s: float = limits.DEFAULT_MOST_HELD_S,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> BridgedPayment:
        """Pays a payee on another ledger and waits for proof of delivery.

        Calls `begin` and then `outcome`: see those for arguments and errors. `deadline_s` covers
        both steps and defaults to one minute.
        """
        time = TimeLeft(limits.DEFAULT_ARRIVAL_S if deadline_s is None else deadline_s)
        begun = await self.begin(
            payee,
            amount,
            from_account=from_account,
            reference=reference,
            idempotency_key=idempotency_key,
            at_most=at_most,
            via=via,
            route=route,
            patience_s=patience_s,
            most_held_s=most_held_s,
            signer=signer,
            deadline_s=deadline_s,
        )
        is_new = begun.route is not None
        try:
            return await self._outcomes.wait_for(begun, signer, time.left_s or 0, is_new=is_new)
        except TallystickError as error:
            # Without a key, another call would start another payment.
            error.retryable &= idempotency_key is not None
            raise

    async def begin(
        self,
        payee: str,
        amount: int,
        *,
        from_account: AccountId | str,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        at_most: int | None = None,
        via: str = "",
        route: Route | None = None,
        patience_s: float = limits.DEFAULT_PATIENCE_S,
        most_held_s: float = limits.DEFAULT_MOST_HELD_S,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> BegunPayment:
        """Starts a cross-ledger payment without waiting for delivery.

        Places a hold for the price with the cheapest relayer.

        Args:
            payee: The payee's name in the address book, such as `provider@north`.
            amount: The amount that the payee receives. The fee is added to it.
            from_account: The account to debit.
            reference: Your own ID for the payment: a string, or an integer below 2**128. It is not
                sent to the other ledger.
            idempotency_key: If this payment was already started with this key, the original is
                returned, regardless of current offers. Keys last 100 days by default: see
                `client.status()`.
            at_most: The maximum price. Required without `route`, because the relayer sets it.
            via: The name of the only relayer to use. Defaults to all relayers.
            route: A result of `routes` for this payee and amount, to skip fetching offers.
            patience_s: See `routes`.
            most_held_s: See `routes`.
            signer: The payer's signer.
            deadline_s: Timeout in seconds for placing the hold.

        Raises:
            NoRoute: No relayer offers these terms, or the offer in `route` has expired.
            ReferenceConflict: The idempotency key was used for a different request.
            InvalidArgument: Neither `at_most` nor `route` was given.
            TallystickError: See `routes` and `holds.reserve`.
        """
        if at_most is None and route is None:
            raise InvalidArgument(
                "Missing at_most: a relayer could ask for any price.",
                advice="Pass the most that you will pay, in your account's minor units.",
            )
        resolved = resolve_reference(reference, idempotency_key)
        account, introduced = self._ids.account(from_account), self._resolve_payee(payee, amount)
        amount = require_amount(amount)
        destination = Destination.of(introduced.ledger_id, introduced.account, amount)
        time = TimeLeft(deadline_s)
        try:
            if route is None:
                route, *_ = await self.routes(
                    payee,
                    amount,
                    account,
                    at_most=at_most,
                    via=via,
                    patience_s=patience_s,
                    most_held_s=most_held_s,
                    signer=signer,
                )
            else:
                self._require_usable(
                    route, RouteRequest(payee, introduced, amount, False, at_most, 0, math.inf), via
                )
            expiry, price = self._connection.time_in(route.held_s), Amount(route.price)
            fields = (
                account,
                route.offer.agent_account,
                price,
                expiry,
                resolved.number,
                resolved.is_key,
            )
            record = build(Reserve, *fields, destination=destination)
            made = await self._connection.create(HoldId, record, signer, time.left_s)
        except (NoRoute, ReferenceUsed) as error:
            if not resolved.is_key:
                raise
            return await self._first_payment(error, account, destination, resolved.given, signer)
        placed = made.receipt.sequence, made.receipt.timestamp_ns
        agent = record.payee_account
        return BegunPayment(made.id, account, agent, destination, price, *placed, expiry, route)

    async def _first_payment(
        self,
        error: NoRoute | ReferenceUsed,
        account: AccountId,
        destination: Destination,
        key: Reference,
        signer: Signer | None,
    ) -> BegunPayment:
        """Returns the payment to `destination` that was started with an idempotency key.

        Raises:
            NoRoute: This is `error`, and no payment has the key.
            ReferenceConflict: The key was used for a different request.
        """
        refused = error if isinstance(error, ReferenceUsed) else None
        if refused and refused.original and refused.original.record is not None:
            first = _begun_payment(refused.original, account)
        else:
            first = await self.find(account, key, signer=signer)
            if first is None and refused is None:
                raise error
            first = first or await self._find_payment(account, _reference_matcher(key), signer)
        if first is None or first.destination != destination:
            raise key_conflict(key, first, refused) from None
        return first

    async def outcome(
        self,
        payment: BegunPayment | HoldId | str,
        from_account: AccountId | str | None = None,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> BridgedPayment:
        """Waits for a cross-ledger payment to finish and returns its proof.

        Older payments are looked up in the account's history. Each receipt must be signed by a
        majority of its ledger's nodes.

        Args:
            payment: The result of `begin` or `find`, or the ID of the payment's hold.
            from_account: The debited account. Required if `payment` is a hold ID.
            signer: Signs the requests.
            deadline_s: Seconds to wait, 60 by default. Pass 0 to check without waiting. If the hold
                is captured by then, a few more seconds are allowed for fetching receipts.

        Raises:
            PaymentReturned: The relayer released the hold. See the error's `reason`.
            PaymentExpired: The hold expired without being captured, and the funds were returned.
            PaymentUnderWay: The hold is still open at the deadline, or cannot be read.
            PaymentUnproved: The relayer captured the hold but provided no valid receipt.
            InvalidArgument: The payment is not in the account's history.
        """
        if not isinstance(payment, BegunPayment):
            hold = self._ids.plain(HoldId, payment)
            if from_account is None:
                raise InvalidArgument(
                    "from_account is required when the payment is given as a hold ID."
                )
            account = self._ids.account(from_account)
            found = await self._find_payment(account, lambda made, _: made == hold, signer)
            if found is None:
                raise InvalidArgument(
                    f"{self._ids.account_text(account)} has no cross-ledger payment with hold "
                    f"{hold.hex()} that is visible to this key."
                )
            payment = found
        within_s = limits.DEFAULT_ARRIVAL_S if deadline_s is None else deadline_s
        return await self._outcomes.wait_for(payment, signer, within_s, is_new=False)

    async def find(
        self,
        from_account: AccountId | str,
        reference: Reference,
        *,
        signer: Signer | SigningKey | None = None,
    ) -> BegunPayment | None:
        """Finds a cross-ledger payment by its idempotency key, or returns None.

        If the ledger does not retain the key, this searches the account's entire history of holds
        for the relayers in the address book.
        """
        account = self._ids.account(from_account)
        with suppress(AccessDenied, ConfigurationError, InvalidArgument):
            retained = await Payments(self._connection).find(reference, Kind.RESERVE, signer=signer)
            if payment := _begun_payment(retained, account):
                return payment
        agents: set[AccountId | None] = {each.account for each in self._known.relayers().values()}
        searches = (
            self._find_payment(account, _reference_matcher(reference), signer, each)
            for each in agents or {None}
        )
        found = filter(None, await asyncio.gather(*searches))
        return max(found, key=lambda each: each.sequence, default=None)

    async def _find_payment(
        self,
        account: AccountId,
        is_wanted: Callable[[bytes, Reserve], bool],
        signer: Signer | SigningKey | None,
        agent: AccountId | None = None,
    ) -> BegunPayment | None:
        def fits(each: HistoryRecord) -> bool:
            record = each.record
            if not isinstance(record, Reserve) or record.payer_account != account:
                return False
            return record.destination is not None and is_wanted(each.made, record)

        wanted = HistoryFilter((Kind.RESERVE,), Outcome.EXECUTED, counterparty=agent)
        found = await first_confirmed(self._connection, account, wanted, fits, signer)
        return None if found is None else _begun_payment(found, account)

    @property
    def _outcomes(self) -> OutcomeTracker:
        if self._of_loop is None or self._of_loop.loop is not asyncio.get_running_loop():
            self._of_loop = OutcomeTracker(self._connection, self._known)
        return self._of_loop

    def _resolve_payee(self, name: str, amount: int) -> Introduction:
        if not 1 <= require_amount(amount) <= MAX_DELIVERED:
            raise InvalidArgument(
                "The amount of a cross-ledger payment must be from 1 to 2**96 - 1 minor units."
            )
        if "@" not in str(name):
            raise InvalidArgument(
                f"Invalid cross-ledger payee: {name!r}.", advice="Use a name like provider@north."
            )
        return self._known.get(name)

    async def _account_unit(self, account: AccountId, signer: Signer | SigningKey | None) -> UnitId:
        """Returns an account's unit, cached after the first lookup.

        The lookup also checks, before funds are reserved, that the key can track the payment.
        """
        if account not in self._units:
            read = partial(Accounts(self._connection).get, account, signer=signer)
            row = await self._connection.shared_read(("account", account), read, signer, None)
            if row is None:
                raise InvalidArgument(
                    f"{self._ids.account_text(account)} was not found, or is not visible to this "
                    "key.",
                    advice="Use a key of the account's owner.",
                )
            self._units[account] = row.unit
        return self._units[account]

    async def _find_route(
        self,
        wish: RouteRequest,
        name: str,
        agent: Introduction,
        unit: UnitId,
        since_s: float | None,
    ) -> Route | str:
        if (agent.ledger_id, agent.unit) != (self._connection.ledger_id, unit):
            return f"accepts {agent.symbol}, which is not the account's unit"
        offers = await self._outcomes.agents.offers(agent, since_s)
        if isinstance(offers, str):
            return offers
        return wish.route(name, agent, offers, self._connection.time_in(0))

    def _require_usable(self, route: Route, wish: RouteRequest, via: str) -> None:
        if (route.payee, route.amount) != (wish.name, wish.amount) or via not in {"", route.agent}:
            raise InvalidArgument(
                "The route does not match this payment's payee, amount or relayer."
            )
        agent = self._known.get(route.agent)
        found = wish.route(route.agent, agent, [route.offer], self._connection.time_in(0))
        if isinstance(found, str):
            raise NoRoute(wish.name, {route.agent: found})


def _begun_payment(found: HistoryRecord | KeyLookup, account: AccountId) -> BegunPayment | None:
    """Returns the cross-ledger payment from `account` that a record started, if it started one."""
    record = found.record
    if not isinstance(record, Reserve) or record.payer_account != account or not record.destination:
        return None
    terms = record.payee_account, record.destination, record.maximum
    times = found.sequence, found.timestamp_ns, record.expires_at_ns
    return BegunPayment(HoldId(found.made), account, *terms, *times)


def _reference_matcher(reference: Reference) -> Callable[[bytes, Reserve], bool]:
    number = reference_number(reference)
    return lambda _, record: record.unique and record.reference == number
