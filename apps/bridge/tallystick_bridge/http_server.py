"""The relayer's HTTP server, which serves offers, members files and receipts.

    GET /offers/LEDGER                    signed offers for the open routes from a ledger
    GET /receipts/LEDGER/SEQUENCE/HOLD    the receipt of the payment for a hold
    GET /members/LEDGER                   the membership history of a payee's ledger

Payers have no key on the payee's ledger, so they get this data here. The endpoints are public and
read-only, and payers verify every response. A receipt requires the hold's ID, and all other receipt
requests get the same 404.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from aiohttp import web

from tallystick import RouteOffer, SignedReceipt, TallystickError
from tallystick.cross_ledger.route_offers import sign_offers
from tallystick_bridge import limits, payee_transfers
from tallystick_bridge.routes import Route

_LEDGER: Final = "{ledger:[0-9a-f]{64}}"


def application(routes: Mapping[str, Route]) -> web.Application:
    """Returns the aiohttp application that serves the given routes.

    `routes` is read on each request, so it can change later.
    """
    port = _RequestHandlers(routes)
    app = web.Application(middlewares=[_timeout_middleware])
    app.router.add_get(f"/offers/{_LEDGER}", port.offers)
    app.router.add_get(f"/members/{_LEDGER}", port.members)
    app.router.add_get(
        f"/receipts/{_LEDGER}/{{sequence:[1-9][0-9]{{0,17}}}}/{{hold:[0-9a-f]{{32}}}}", port.receipt
    )
    return app


@web.middleware
async def _timeout_middleware(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    try:
        async with asyncio.timeout(limits.RECEIPT_DEADLINE_S):
            return await handler(request)
    except (TallystickError, TimeoutError) as error:
        raise web.HTTPServiceUnavailable(headers={"Retry-After": "1"}) from error


class _RequestHandlers:
    def __init__(self, routes: Mapping[str, Route]) -> None:
        self._routes = routes
        # By the payee's ledger, so that an unreachable ledger delays no other.
        self._slots = defaultdict[bytes, asyncio.Semaphore](
            lambda: asyncio.Semaphore(limits.RECEIPTS_AT_ONCE)
        )

    async def offers(self, request: web.Request) -> web.Response:
        routes = self._matching_routes(request, lambda route: route.terms.from_ledger)

        async def offer(route: Route) -> RouteOffer | None:
            with suppress(TallystickError, TimeoutError):  # the other routes still have offers
                return await route.offer()
            return None

        offers = [each for each in await asyncio.gather(*map(offer, routes)) if each is not None]
        return web.Response(text=sign_offers(offers, routes[0].source.ledger.client.signer.key))

    async def members(self, request: web.Request) -> web.Response:
        route = self._matching_routes(request, lambda route: route.terms.to_ledger)[0]
        async with self._slots[route.terms.to_ledger]:
            file = await route.target.ledger.client.proofs.members()
        if not file.steps:
            raise web.HTTPNotFound
        return web.Response(text=type(file)(file.genesis, file.steps).encode())  # no addresses

    async def receipt(self, request: web.Request) -> web.Response:
        routes = self._matching_routes(request, lambda route: route.terms.to_ledger)
        sequence, hold = int(request.match_info["sequence"]), request.match_info["hold"]
        async with self._slots[routes[0].terms.to_ledger]:
            (record,) = await routes[0].target.ledger.client.confirmed.records([sequence])
            for route in routes:
                if payee_transfers.referenced_hold(route, record) == bytes.fromhex(hold):
                    receipt = await _fetch_signed_receipt(route, sequence)
                    if receipt is not None:
                        return web.Response(text=receipt.encode())
        raise web.HTTPNotFound

    def _matching_routes(
        self, request: web.Request, ledger_of: Callable[[Route], bytes]
    ) -> list[Route]:
        named = bytes.fromhex(request.match_info["ledger"])
        routes = [route for route in self._routes.values() if ledger_of(route) == named]
        if not routes:
            raise web.HTTPNotFound
        return routes


async def _fetch_signed_receipt(route: Route, sequence: int) -> SignedReceipt | None:
    """Returns a transfer's receipt, signed by all nodes or else by a majority."""
    client, account = route.target.ledger.client, route.target.account
    return await client.proofs.receipt(account, sequence, majority_after_s=limits.ALL_NODES_S)
