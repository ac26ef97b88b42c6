"""What a customer can read with only its API key: `/v1/balance`, `/v1/calls`, and receipts."""

import re
import time
from contextlib import suppress
from typing import Final

from tallystick import AccessDenied, CaptureSource, LimitRow, TallystickError
from tallystick_gateway import refusals
from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.payer import Payer, read_limits, read_mandate
from tallystick_gateway.calls.service import Service
from tallystick_gateway.customers.call_history import Call, CallHistory, views
from tallystick_gateway.errors import ApiError

PATHS: Final = re.compile("/v1/(balance|calls|calls/([0-9]{1,19})/receipt)")
_NS_PER_S: Final = 1_000_000_000


async def handle(service: Service, exchange: Exchange, payer: Payer, history: CallHistory) -> None:
    """Answers a request whose path matches `PATHS`."""
    responder, parts = exchange.responder, exchange.scope["path"].split("/")
    responder.headers["cache-control"] = "no-store"
    try:
        if parts[2] == "balance":
            await responder.json(200, dumps(await _balance(service, payer)))
        elif parts[-1] == "calls":
            size, before_ns = exchange.number("limit", 20, 100), exchange.number("cursor", 0, 2**63)
            page = await _calls(service, history, payer, before_ns, size)
            await responder.json(200, dumps(page))
        else:
            receipt, name = await _receipt(service, history, payer, int(parts[3])), int(parts[3])
            headers = {
                "content-type": "text/plain; charset=utf-8",
                "content-disposition": f'attachment; filename="{name}.tlog-proof"',
            }
            await responder.json(200, receipt.encode(), headers)
    except AccessDenied:
        raise refusals.forbidden("not_permitted", refusals.SPEND_KEY_REVOKED) from None
    except ApiError:
        raise
    except TallystickError as error:
        raise refusals.ledger_unreachable() from error


async def _balance(service: Service, payer: Payer) -> Json:
    """Under mandates, `available` and `held` are None: no key of the gateway may read them."""
    client, providers = service.holds.client, [*service.catalog.providers.values()]
    body: Json = {
        "object": "balance",
        "unit": service.settings.unit,
        "available": None,
        "held": None,
    }
    body |= {"limits": [], "mandates": []}
    if payer.signer and (account := await client.accounts.get(payer.account, signer=payer.signer)):
        body["available"] = service.decimal(account.available)
        body["held"] = service.decimal(account.debits_pending)
        rows = await read_limits(client, payer.signer, account, (x.payee for x in providers))
        body["limits"] = [_limit(service, row) for row in rows]
    for provider in (each for each in providers if payer.mandate_to(each.payee)):
        with suppress(AccessDenied):  # the provider has left
            if row := await read_mandate(client, payer, provider.payee):
                left = 0 if row.is_over(time.time_ns()) else row.cap - row.used
                amounts = {"cap": row.cap, "cap_each": row.cap_each, "remaining": left}
                mandate = {name: service.decimal(amount) for name, amount in amounts.items()}
                ends_at = row.over_at_ns // _NS_PER_S
                body["mandates"].append({"provider": provider.name, **mandate, "ends_at": ends_at})
    return body


def _limit(service: Service, row: LimitRow) -> Json:
    now_ns = time.time_ns()
    used = row.used_at(now_ns)
    amounts = {"amount": row.amount, "used": used, "remaining": max(0, row.amount - used)}
    return {
        "of": row.target.name.lower(),
        "window": row.window.name.lower(),
        **{name: service.decimal(amount) for name, amount in amounts.items()},
        "resets_at": row.ends_at_ns // _NS_PER_S if row.ends_at_ns > now_ns else None,
    }


async def _calls(
    service: Service, history: CallHistory, payer: Payer, before_ns: int, size: int
) -> Json:
    client, providers = service.holds.client, service.catalog.providers
    sources = views(payer, (each.payee for each in providers.values()))
    calls, next_ns = await history.read(payer, sources, before_ns, size)
    lines = {x.sequence: x.capture.usage.lines if x.capture.usage else () for x in calls}
    ids = {x.model for x in calls} | {meter for each in lines.values() for meter, _ in each}
    names = {each.id: each.text for each in (await client.names.get(ids) if ids else {}).values()}

    def describe(call: Call) -> Json:
        provider, sequence = providers.get(call.payee), call.sequence
        return {
            "receipt": sequence,
            "hold": call.capture.hold.hex(),
            "created": call.timestamp_ns // _NS_PER_S,
            "model": names.get(call.model),
            "provider": provider and provider.name,
            "usage": {names.get(meter, meter.hex()): count for meter, count in lines[sequence]},
            "estimated": call.capture.source is not CaptureSource.PROVIDER_REPORTED,
            "cost": service.decimal(call.cost),
            "paid": service.decimal(call.paid),
            "unit": service.settings.unit,
        }

    page = {"has_more": bool(next_ns), "next_cursor": str(next_ns) if next_ns else None}
    return {"object": "list", "data": [*map(describe, calls)], **page}


async def _receipt(service: Service, history: CallHistory, payer: Payer, sequence: int) -> str:
    """Returns the signed receipt of one of this API key's calls."""
    client = service.holds.client
    for view in views(payer, (each.payee for each in service.catalog.providers.values())):
        with suppress(*((AccessDenied,) if view.counterparty else ())):
            receipt = sequence and await client.proofs.receipt(
                view.account, sequence, signer=view.signer
            )
            if receipt:
                calls, _ = await history.read(payer, [view], receipt.timestamp_ns + 1, 1)
                if any(each.sequence == sequence for each in calls):
                    return receipt.encode()
    raise ApiError(404, "call_not_found", f"This API key has no call with the receipt {sequence}.")
