"""What a customer can read with only its API key: its balance, calls, payments and proofs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from functools import partial
from math import ceil

from tallystick import (
    AccessDenied,
    AsyncClient,
    CaptureSource,
    ClaimRow,
    ConnectionFailed,
    InvalidArgument,
    LimitRow,
    NameId,
    TallystickError,
)
from tallystick.texts.proof_files import encode_decisions
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.grants import Grant, read_grants, usable_grants
from tallystick_gateway.billing.payer import Payer, read_claims, read_limits, read_mandate
from tallystick_gateway.calls.authenticate import Authenticator
from tallystick_gateway.customers.call_history import Call, CallHistory, history_views
from tallystick_gateway.customers.payment_list import Payment, payments_of
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.isolation.fairness import CallSlots, RateLimit
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, DatabaseUnavailable, invalid_request
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.members import MAIN
from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.limits import RATIO_UNITS
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.consistency import MAX_PROOFS_PER_REQUEST, ConsistencyProof


class CustomerApi:
    def __init__(
        self,
        authenticator: Authenticator,
        client: AsyncClient,
        providers: ProviderRegistry,
        amounts: AmountFormat,
        slots: CallSlots,
        database: AsyncDatabase,
    ) -> None:
        self._authenticator = authenticator
        self._client = client
        self._providers = providers
        self._amounts = amounts
        self._slots = slots
        self._database = database
        self._history = CallHistory(client)
        self._reads = RateLimit(limits.MAX_READS_PER_MINUTE)

    async def balance(self, exchange: Exchange) -> None:
        async with self._payer(exchange) as payer:
            await exchange.responder.json(200, dumps(await self._balance(payer)))

    async def calls(self, exchange: Exchange) -> None:
        async with self._payer(exchange) as payer:
            size, before_ns = exchange.number("limit", 20, 100), exchange.number("cursor", 0, 2**63)
            await exchange.responder.json(200, dumps(await self._calls(payer, before_ns, size)))

    async def receipt(self, exchange: Exchange, sequence: str) -> None:
        async with self._payer(exchange) as payer:
            receipt = await self._receipt(payer, int(sequence))
            await _send_file(exchange, f"{int(sequence)}.tlog-proof", receipt)

    async def payments(self, exchange: Exchange) -> None:
        async with self._payer(exchange, must_lead=True) as payer:
            size = exchange.number("limit", 20, 100)
            before = exchange.number("cursor", 2**63, 2**63)
            found = [each for each in await self._payments(payer) if each.sequence < before]
            data = [
                {
                    "receipt": each.sequence,
                    "kind": each.kind,
                    "created": each.created_at_ns // NS_PER_S,
                    "amount": self._amounts.decimal(each.amount),
                    "unit": self._amounts.symbol,
                }
                for each in found[:size]
            ]
            cursor = str(found[size - 1].sequence) if found[size:] else None
            page = {"object": "list", "data": data, "has_more": bool(cursor), "next_cursor": cursor}
            await exchange.responder.json(200, dumps(page))

    async def payment_receipt(self, exchange: Exchange, number: str) -> None:
        async with self._payer(exchange, must_lead=True) as payer:
            proofs, sequence, signer = self._client.proofs, int(number), payer.signer
            is_payment = any(each.sequence == sequence for each in await self._payments(payer))
            receipt = None
            if is_payment and signer:
                receipt = await proofs.receipt(payer.account, sequence, signer=signer)
            if receipt is None:
                message = f"This customer has no top-up or debit with the receipt {sequence}."
                if signer is None:
                    message = "The gateway cannot read this account. Run `tallystick receipt`."
                raise ApiError(404, "payment_not_found", message)
            with suppress(ConnectionFailed):  # it is valid without labels
                receipt = await proofs.labeled(receipt, payer.account, signer=signer)
            await _send_file(exchange, f"{sequence}.tlog-proof", receipt.encode())

    async def consistency(self, exchange: Exchange) -> None:
        proof_count = min(exchange.query("from").count(",") + 1, MAX_PROOFS_PER_REQUEST)
        async with self._payer(exchange, reads=ceil(proof_count / limits.PROOFS_PER_READ)):
            old_sizes, size = exchange.numbers("from", 2**63), exchange.number("to", 0, 2**63)
            if not old_sizes:
                raise invalid_request("from", "Missing from. Expected a receipt's log size.")
            if len(old_sizes) > MAX_PROOFS_PER_REQUEST:
                message = f"Too many sizes in from. Expected at most {MAX_PROOFS_PER_REQUEST}."
                raise invalid_request("from", message)
            try:
                proofs = await self._consistency_proofs(old_sizes, size or None)
            except InvalidArgument as error:
                cure = f"add {size} to from, and omit to" if size else "request from=1 instead"
                message = f"{error.details} If a receipt names that size, {cure}."
                raise invalid_request("to" if size else "from", message) from error
            await _send_file(exchange, "log.consistency", "".join(x.encode() for x in proofs))

    async def _consistency_proofs(
        self, old_sizes: list[int], size: int | None
    ) -> list[ConsistencyProof]:
        """Returns proofs that all lead to one checkpoint."""
        prove = self._client.proofs.consistency
        largest, *others = sorted({*old_sizes}, reverse=True)
        proofs = [await prove(largest, size)]
        size = Checkpoint.parse(proofs[0].checkpoint.text).size
        for start in range(0, len(others), limits.PROOFS_PER_READ):
            batch = others[start : start + limits.PROOFS_PER_READ]
            proofs += await asyncio.gather(*(prove(each, size) for each in batch))
        return proofs

    async def restores(self, exchange: Exchange) -> None:
        async with self._payer(exchange):
            decisions = await self._client.proofs.restorations()
            await _send_file(exchange, "RESTORED", encode_decisions(decisions))

    async def _payments(self, payer: Payer) -> list[Payment]:
        return await self._database.run(
            partial(payments_of, self._database.blocking, payer.account)
        )

    @asynccontextmanager
    async def _payer(
        self, exchange: Exchange, *, must_lead: bool = False, reads: int = 1
    ) -> AsyncIterator[Payer]:
        """Yields who pays for the request's API key, and turns the ledger's errors into HTTP's."""
        caller = await self._authenticator.authenticate(exchange.headers)
        if caller.payer is None:
            raise refusals.unauthorized()
        if must_lead and not (caller.key and _leads(caller.key)):
            message = "Only the customer's main key and its leads' keys may read its payments."
            raise refusals.forbidden("not_permitted", message)
        if wait_s := self._reads.wait_s(caller.family):
            message = "Too many requests for the balance, calls, payments and proofs. Retry later."
            raise refusals.rate_limited(message, wait_s)
        for _ in range(reads):
            self._reads.add(caller.family)
        with self._slots.slot(caller.family), exchange.keep_open():
            exchange.responder.headers["cache-control"] = "no-store"
            try:
                yield caller.payer
            except AccessDenied:
                raise refusals.forbidden("not_permitted", refusals.SPEND_KEY_REVOKED) from None
            except (ApiError, DatabaseUnavailable):
                raise
            except TallystickError as error:
                raise refusals.ledger_unreachable() from error

    async def _balance(self, payer: Payer) -> Json:
        """Under mandates, `available` and `held` are None: no key of the gateway may read them."""
        client, providers = self._client, [*self._providers]
        body: Json = {
            "object": "balance",
            "unit": self._amounts.symbol,
            "available": None,
            "held": None,
        }
        body |= {"limits": [], "binding_limit": None, "mandates": [], "grants": []}
        payees = [x.payee for x in providers if payer.signer or payer.mandate_to(x.payee)]
        claims = await read_claims(client, payer.account, payer.signer, payees)
        body["claims"] = [*map(self._claim, claims)]
        if payer.signer and (
            account := await client.accounts.get(payer.account, signer=payer.signer)
        ):
            body["available"] = self._amounts.decimal(account.available)
            body["held"] = self._amounts.decimal(account.debits_pending)
            rows = await read_limits(
                client, payer.signer, account, self._providers.payees, payer.budget_level
            )
            body["limits"] = [self._limit(row, whose) for row, whose in rows.items()]
            rests = [row.amount - row.used_at(client.now_ns()) for row in rows]
            if rests and min(rests) <= account.available:
                body["binding_limit"] = body["limits"][rests.index(min(rests))]
            sellers = [each.payee.signer.principal for each in providers]
            grants = usable_grants(await read_grants(client, payer.signer), account, sellers)
            body["grants"] = [await self._grant(each) for each in grants]
        for provider in (each for each in providers if payer.mandate_to(each.payee)):
            with suppress(AccessDenied):  # the provider has left
                if row := await read_mandate(client, payer, provider.payee):
                    left = 0 if row.is_over(self._client.now_ns()) else row.cap - row.used
                    amounts = {"cap": row.cap, "cap_each": row.cap_each, "remaining": left}
                    mandate = {
                        name: self._amounts.decimal(amount) for name, amount in amounts.items()
                    }
                    ends_at = row.over_at_ns // NS_PER_S
                    body["mandates"].append(
                        {"provider": provider.name, **mandate, "ends_at": ends_at}
                    )
        return body

    def _claim(self, row: ClaimRow) -> Json:
        return {
            "id": row.claim.hex(),
            "provider": self._providers.by_account[row.payee_account].name,
            "owed": self._amounts.decimal(row.rest),
            "created": row.opened_at_ns // NS_PER_S,
        }

    async def _grant(self, grant: Grant) -> Json:
        # In the result, None for `cap` or `models` means that the grant has no such restriction.
        terms, decimal = grant.state.terms, self._amounts.decimal
        models = await self._client.names.get(map(NameId, grant.models)) if grant.models else None
        return {
            "id": terms.grant.hex(),
            "remaining": decimal(grant.state.left),
            "held": decimal(grant.state.held),
            "ratio": str(Decimal(terms.ratio) / RATIO_UNITS),
            "cap": decimal(terms.cap) if terms.cap else None,
            "providers": [x.name for x in self._providers if grant.pays(x.payee.signer.principal)],
            "models": None if models is None else sorted(each.text for each in models.values()),
            "expires_at": terms.expires_at_ns // NS_PER_S,
        }

    def _limit(self, row: LimitRow, whose: str) -> Json:
        now_ns = self._client.now_ns()
        used = row.used_at(now_ns)
        amounts = {"amount": row.amount, "used": used, "remaining": max(0, row.amount - used)}
        return {
            "of": whose,
            "window": row.window.name.lower(),
            **{name: self._amounts.decimal(amount) for name, amount in amounts.items()},
            "resets_at": row.ends_at_ns // NS_PER_S if row.ends_at_ns > now_ns else None,
        }

    async def _calls(self, payer: Payer, before_ns: int, size: int) -> Json:
        client, providers = self._client, self._providers.by_account
        sources = history_views(payer, self._providers.payees)
        calls, next_ns = await self._history.read(payer, sources, before_ns, size)
        lines = {x.sequence: x.capture.usage.lines if x.capture.usage else () for x in calls}
        ids = {x.model for x in calls} | {meter for each in lines.values() for meter, _ in each}
        names = {
            each.id: each.text for each in (await client.names.get(ids) if ids else {}).values()
        }

        def describe(call: Call) -> Json:
            provider, sequence = providers.get(call.payee), call.sequence
            return {
                "receipt": sequence,
                "hold": call.capture.hold.hex(),
                "created": call.timestamp_ns // NS_PER_S,
                "model": names.get(call.model),
                "provider": provider and provider.name,
                "usage": {names.get(meter, meter.hex()): count for meter, count in lines[sequence]},
                "estimated": call.capture.source is not CaptureSource.PROVIDER_REPORTED,
                "cost": self._amounts.decimal(call.cost),
                "paid": self._amounts.decimal(call.paid),
                "unit": self._amounts.symbol,
            }

        page = {"has_more": bool(next_ns), "next_cursor": str(next_ns) if next_ns else None}
        return {"object": "list", "data": [*map(describe, calls)], **page}

    async def _receipt(self, payer: Payer, sequence: int) -> str:
        """Returns the signed receipt of one of this API key's calls."""
        client = self._client
        for view in history_views(payer, self._providers.payees):
            with suppress(*((AccessDenied,) if view.counterparty else ())):
                receipt = sequence and await client.proofs.receipt(
                    view.account, sequence, signer=view.signer
                )
                if receipt:
                    calls, _ = await self._history.read(payer, [view], receipt.timestamp_ns + 1, 1)
                    if calls and calls[0].sequence == sequence:
                        provider = self._providers.by_account.get(calls[0].payee)
                        name = provider.name if provider else ""
                        with suppress(ConnectionFailed):  # it is valid without labels
                            receipt = await client.proofs.labeled(
                                receipt, view.account, payee_name=name, signer=view.signer
                            )
                        return receipt.encode()
        raise ApiError(
            404, "call_not_found", f"This API key has no call with the receipt {sequence}."
        )


def _leads(key: ApiKey) -> bool:
    return (key.is_lead or key.member == MAIN) and not (key.parent or key.acts_for)


async def _send_file(exchange: Exchange, name: str, text: str) -> None:
    headers = {
        "content-type": "text/plain; charset=utf-8",
        "content-disposition": f'attachment; filename="{name}"',
    }
    await exchange.responder.json(200, text.encode(), headers)
