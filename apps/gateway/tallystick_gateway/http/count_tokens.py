"""Forwards `count_tokens` to the model server. It is free, but needs an API key and is limited."""

import asyncio
from contextlib import closing

from tallystick_gateway import limits
from tallystick_gateway.apis import MESSAGES
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.calls.authenticate import Authenticator
from tallystick_gateway.calls.pipeline import Pipeline
from tallystick_gateway.calls.route import Router
from tallystick_gateway.isolation.budgets import WorkerBudgets
from tallystick_gateway.isolation.fairness import RateLimit
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import UpstreamError
from tallystick_gateway.routing.preferences import PROVIDER_HEADER
from tallystick_gateway.upstreams.client import NETWORK_ERRORS, Upstreams
from tallystick_gateway.upstreams.estimates import count_tokens_body


class TokenCounter:
    def __init__(
        self,
        authenticator: Authenticator,
        pipeline: Pipeline,
        router: Router,
        upstreams: Upstreams,
        budgets: WorkerBudgets,
    ) -> None:
        self._authenticator = authenticator
        self._pipeline = pipeline
        self._router = router
        self._upstreams = upstreams
        self._budgets = budgets
        self._counts = RateLimit(limits.MAX_COUNTS_PER_MINUTE)

    async def count(self, exchange: Exchange) -> None:
        caller = await self._authenticator.authenticate(exchange.headers)
        if caller.payer is None:
            raise refusals.unauthorized()
        if wait_s := self._counts.wait_s(caller.family):
            raise refusals.rate_limited("Too many requests to count tokens.", wait_s)
        self._counts.add(caller.family)
        async with self._pipeline.parse_request(MESSAGES, exchange, caller) as plan:
            await self._router.rank(plan)
            while True:
                request = plan.take()
                plan.attempts += 1
                exchange.responder.name_dropped(request.prompt.dropped)
                exchange.responder.headers[PROVIDER_HEADER] = plan.upstream.provider.name
                share = self._budgets.for_response(caller.family, plan.upstream.joined_provider)
                request.share = share
                try:
                    counted = dumps(await share.run(self._count(request)))
                    return await exchange.responder.json(200, counted)
                except UpstreamError as error:
                    if error.is_about_request or not plan.may_fall_back:
                        raise

    async def _count(self, request: Request) -> Json:
        path, body = "messages/count_tokens", count_tokens_body(request)
        try:
            async with asyncio.timeout(limits.MAX_COUNT_TIMEOUT_S):
                response = await self._upstreams.post(request, path, body)
                if response.status != 200:
                    raise await self._upstreams.error_of(request, response)
                with closing(self._upstreams.body_of(request, response)) as source:
                    counted = source.parse(await source.read_all(limit=limits.MAX_ERROR_BYTES))
        except NETWORK_ERRORS as error:
            raise self._upstreams.unreachable(request.route, error) from None
        if type(counted.get("input_tokens")) is not int:
            raise UpstreamError(502, "bad_upstream", "The model server returned no token count.")
        return counted
