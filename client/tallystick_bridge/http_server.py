"""The agent's HTTP port: what payers need from the payee's ledger, where they have no key.

    GET /offers/LEDGER                    the open routes from a ledger, signed
    GET /receipts/LEDGER/SEQUENCE/HOLD    the receipt of the payment for a hold
    GET /members/LEDGER                   who the nodes of a payee's ledger are and were

Anybody may ask. Nothing here changes a ledger, and payers verify each answer. A receipt is only for
those who know the hold's id; all other questions about receipts get the same 404.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from aiohttp import web

from tallystick import ConnectionFailed, SignedReceipt, TallystickError
from tallystick.cross_ledger.offers import RouteOffer, sign_offers
from tallystick_bridge import deliveries, limits
from tallystick_bridge.routes import Route

_LEDGER: Final = "{ledger:[0-9a-f]{64}}"


def application(routes: Mapping[str, Route]) -> web.Application:
    """Returns the port's application, for the routes that are in `routes` when somebody asks."""
    port = _Port(routes)
    app = web.Application(middlewares=[_in_time])
    app.router.add_get(f"/offers/{_LEDGER}", port.offers)
    app.router.add_get(f"/members/{_LEDGER}", port.members)
    app.router.add_get(
        f"/receipts/{_LEDGER}/{{sequence:[1-9][0-9]{{0,17}}}}/{{hold:[0-9a-f]{{32}}}}", port.receipt
    )
    return app


@web.middleware
async def _in_time(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    try:
        async with asyncio.timeout(limits.RECEIPT_DEADLINE_S):
            return await handler(request)
    except (TallystickError, TimeoutError) as error:
        raise web.HTTPServiceUnavailable(headers={"Retry-After": "1"}) from error


class _Port:
    def __init__(self, routes: Mapping[str, Route]) -> None:
        self._routes = routes
        self._turns = asyncio.Semaphore(limits.RECEIPTS_AT_ONCE)

    async def offers(self, request: web.Request) -> web.Response:
        routes = self._matching(request, lambda route: route.terms.from_ledger)

        async def offer(route: Route) -> RouteOffer | None:
            with suppress(TallystickError, TimeoutError):  # the other routes still have offers
                async with asyncio.timeout(limits.ALL_NODES_S):
                    return await route.offer()
            return None

        offers = [each for each in await asyncio.gather(*map(offer, routes)) if each is not None]
        return web.Response(text=sign_offers(offers, routes[0].source.ledger.client.signer.key))

    async def members(self, request: web.Request) -> web.Response:
        route = self._matching(request, lambda route: route.terms.to_ledger)[0]
        async with self._turns:
            file = await route.target.ledger.client.proofs.members()
        if not file.steps:
            raise web.HTTPNotFound
        return web.Response(text=type(file)(file.genesis, file.steps).encode())  # no addresses

    async def receipt(self, request: web.Request) -> web.Response:
        routes = self._matching(request, lambda route: route.terms.to_ledger)
        sequence, hold = int(request.match_info["sequence"]), request.match_info["hold"]
        async with self._turns:
            (record,) = await routes[0].target.ledger.client.confirmed.records([sequence])
            for route in routes:
                if deliveries.hold_of(route, record) == bytes.fromhex(hold):
                    receipt = await _signed(route, sequence)
                    if receipt is not None:
                        return web.Response(text=receipt.encode())
        raise web.HTTPNotFound

    def _matching(self, request: web.Request, ledger_of: Callable[[Route], bytes]) -> list[Route]:
        named = bytes.fromhex(request.match_info["ledger"])
        routes = [route for route in self._routes.values() if ledger_of(route) == named]
        if not routes:
            raise web.HTTPNotFound
        return routes


async def _signed(route: Route, sequence: int) -> SignedReceipt | None:
    """Returns a receipt by all nodes, or by most of them while some are away."""
    client, account = route.target.ledger.client, route.target.account
    try:
        return await client.proofs.receipt(account, sequence, deadline_s=limits.ALL_NODES_S)
    except ConnectionFailed:
        return await client.proofs.receipt(account, sequence, quorum=len(client.endpoints) // 2 + 1)
