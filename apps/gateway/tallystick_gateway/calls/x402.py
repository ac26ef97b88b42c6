"""Lets callers without an API key pay for each call with the x402 protocol.

    caller ──request──▶ gateway                   402, with an offer
           ──request, signed RESERVE──▶ gateway ──RESERVE──▶ ledger
           ◀──response──                gateway ──CAPTURE──▶ ledger

A caller that names its principal gets the route's prices in a quote. Others get those of the
published rate card.

No state is kept between the two requests: the second is priced again, and its payment must match.
An offer names one provider's account at this gateway, so a payment is valid only there. It is
served once: only while its hold is open, and only by the worker that claimed it in the database.
"""

import re
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import (
    AsyncClient,
    InvalidArgument,
    PrincipalId,
    Receipt,
    TallystickError,
    UnitId,
    X402Offer,
    X402Payment,
)
from tallystick.holding.offers import find_mismatch
from tallystick_gateway import limits
from tallystick_gateway.billing.hold import Hold
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import ANONYMOUS, Payee
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.billing.settlement import journal_entry
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, DatabaseUnavailable, PaymentRefused
from tallystick_gateway.routing.plan import Caller, Plan
from tallystick_gateway.store import admission
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_ledger.ids import NS_PER_S

PAYMENT_HEADER: Final = "payment-signature"
_IN_USE: Final = "This payment is already being used by another request."
_DAY_S: Final = 86_400  # longer than any ledger accepts an envelope
# SDKs insist on an API key, so callers send `X402Scheme.api_key` in its place.
_PLACEHOLDER: Final = re.compile("(?:x402(?:-([0-9a-f]{32}))?)?", re.IGNORECASE)


def claimed_principal(api_key: str) -> PrincipalId | None:
    """Returns the principal named in an x402 caller's placeholder API key, or `ANONYMOUS` if it
    names none. Returns None for a real API key.
    """
    found = _PLACEHOLDER.fullmatch(api_key)
    if found is None:
        return None
    return PrincipalId(bytes.fromhex(found[1])) if found[1] else ANONYMOUS


class X402:
    """Makes offers that pay into a provider's account, and accepts the payments that match them."""

    def __init__(
        self,
        client: AsyncClient,
        unit: UnitId,
        holds: Holds,
        journal: Journal,
        database: AsyncDatabase,
    ) -> None:
        self._client = client
        self._unit = unit
        self._holds = holds
        self._journal = journal
        self._database = database

    async def offers(self, plan: Plan) -> list[dict[str, object]]:
        """Returns the `accepts` list of a 402 response: the offer of the best upstream."""
        caller = plan.caller
        if caller.payer is not None:  # an API key does not identify its bearer's x402 account
            caller = Caller("", ANONYMOUS)
        try:
            if plan.first is None:
                request = plan.take()
                plan.first = plan.upstream, request.prompt_bound(), request.output_bound
            upstream, prompt_tokens, output_tokens = plan.first
            pricing = await caller.pricing_at(upstream)
            upstream.require_priced(pricing, plan.request, prompt_tokens)
            amount = pricing.maximum(prompt_tokens, output_tokens)
        except TallystickError:  # no card has the model, or the ledger does not answer
            return []
        account, life_s = upstream.provider.payee.account, int(limits.HOLD_LIFE_S)
        offer = X402Offer(self._unit, account, amount, life_s, pricing.terms, pricing.quote)
        return [offer.requirements(self._client.ledger_id)]

    def parse(self, header: str) -> X402Payment:
        """Parses an x402 PAYMENT-SIGNATURE header, and verifies its signature.

        Raises:
            ApiError: It is invalid.
        """
        try:
            return X402Payment.read(header, self._client.ledger_id)
        except InvalidArgument as error:
            raise ApiError(400, "invalid_payment", error.message) from error

    async def keep_paid_upstreams(self, plan: Plan, payment: X402Payment) -> None:
        """Drops the candidates that a payment is not for. Raises PaymentRefused if none is left."""
        reserve = payment.reserve
        paid = [x for x in plan.candidates if x.provider.payee.account == reserve.payee_account]
        if not paid:
            raise PaymentRefused(
                "The payment's payee account does not belong to an eligible provider of this model."
            )
        plan.candidates = paid
        for upstream in paid if len(paid) > 1 else ():  # the provider has several servers
            if (await plan.caller.pricing_at(upstream)).terms == reserve.terms:
                plan.candidates = [upstream]
                break

    async def accept(
        self, payment: X402Payment, payee: Payee, pricing: Pricing, amount: int
    ) -> Hold:
        """Claims and submits the payment for a call that costs at most `amount`.

        Raises:
            PaymentRefused: It does not match the offer, was used before, or names another principal
                than its signer's.
            TallystickError: As `Holds.reserve`, `AsyncClient.submit` and `Receipt.require_ok`.
        """
        now_ns = self._client.now_ns()
        _check_matches_offer(payment, pricing, amount, now_ns)
        database, claim = self._database, payment.hold.hex()
        life_s = int(min((payment.valid_until_ns - now_ns) / 1e9, _DAY_S) + limits.HOLD_LIFE_S)
        if not await database.run(
            partial(admission.claim_payment, database.blocking, claim, life_s)
        ):
            raise PaymentRefused(_IN_USE)
        try:
            receipt = await self._journal_and_submit(payment, payee, pricing)
        except TallystickError:
            if payment.hold not in self._journal.open_holds:  # else it is being released
                with suppress(DatabaseUnavailable):  # the claim expires
                    await database.run(partial(admission.release_payment, database.blocking, claim))
            raise
        return self._holds.adopt(payment, payee, pricing, receipt)

    async def _journal_and_submit(
        self, payment: X402Payment, payee: Payee, pricing: Pricing
    ) -> Receipt:
        self._holds.health.admit(payment.signer)  # not the principal, which is only a claim yet
        await self._client.holds.check_capacity(signer=payee.signer)
        hold_id = payment.hold
        if hold_id in self._journal.open_holds:
            raise PaymentRefused(_IN_USE)
        until_ns = min(
            payment.valid_until_ns, self._client.now_ns() + int(limits.HOLD_LIFE_S * NS_PER_S)
        )
        until_ns += int(limits.CLOCK_MARGIN_S * NS_PER_S)
        self._journal.add(hold_id, replace(journal_entry(payee, until_ns), is_unverified=True))
        try:
            receipt = await self._submit(payment, payee)
            self._journal.add(
                hold_id, journal_entry(payee, receipt.timestamp_ns, pricing.quote_hex)
            )
        except refusals.PAYMENT_FAILED:
            self._journal.remove(hold_id)
            raise
        except BaseException as error:  # the ledger may have created it, or may still do so
            self._holds.settlement.release_if_created(hold_id, payee)
            self._holds.health.diagnose(error, payment.signer)
            raise
        return receipt

    async def _submit(self, payment: X402Payment, payee: Payee) -> Receipt:
        """Submits an x402 payment, and returns its receipt if the payment's hold is open.

        The hold's id depends on the signer's principal, which the payer only claims. A false claim
        shows in the hold's creation time, because no two records have the same timestamp.
        """
        deadline_s = limits.RESERVE_DEADLINE_S
        receipt = await self._client.submit(payment.envelope, deadline_s=deadline_s)
        receipt.require_ok()
        (row,) = await self._client.holds.get(
            [payment.hold], signer=payee.signer, deadline_s=deadline_s
        )
        if row is None or row.created_at_ns != receipt.timestamp_ns:
            raise PaymentRefused("The payment's principal does not match its signing key.")
        if not row.is_open:
            raise PaymentRefused("This payment was already used. Send a new payment.")
        return receipt


def _check_matches_offer(payment: X402Payment, pricing: Pricing, amount: int, now_ns: int) -> None:
    min_life_ns = int(limits.HOLD_LIFE_S) * NS_PER_S // 2
    mismatch = find_mismatch(payment.reserve, pricing.terms, amount, now_ns + min_life_ns)
    problems = {
        "does not match the offer's prices or tiers": mismatch == "terms",
        "is too small": mismatch == "amount",
        "has expired": payment.valid_until_ns <= now_ns,
        "expires too soon": mismatch == "expiry",
    }
    for problem, applies in problems.items():
        if applies:
            raise PaymentRefused(f"The payment {problem}.")
