"""A paid gRPC streaming service, which charges each call under its caller's mandate.

It has only the seller's key. The messages of echo.proto are protobuf's standard `StringValue`, so
nothing needs to be generated.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass

import grpc
from google.protobuf.wrappers_pb2 import StringValue

import tallystick as ts

MAX_OUTPUT = 100  # tokens; here, a token is a word
Context = grpc.aio.ServicerContext[StringValue, StringValue]
# The first match counts. `OutcomeUnknown` comes first, because it can also be a refusal.
STATUS: dict[type[ts.TallystickError], grpc.StatusCode] = {
    ts.OutcomeUnknown: grpc.StatusCode.UNAVAILABLE,
    ts.LimitExceeded: grpc.StatusCode.RESOURCE_EXHAUSTED,
    ts.HoldExhausted: grpc.StatusCode.RESOURCE_EXHAUSTED,
    ts.RecordRefused: grpc.StatusCode.FAILED_PRECONDITION,  # funds, mandate, account or hold
    ts.TallystickError: grpc.StatusCode.UNAVAILABLE,
}


@dataclass(frozen=True)
class Payer:
    """What you store when a customer signs up. Never take these IDs from a request."""

    account: ts.AccountId
    mandate: ts.MandateId


@dataclass
class PaidEcho:
    """Sells a model at the prices of the seller's rate card.

    Attributes:
        ledger: A client with the seller's key.
        revenue: The seller's account.
        model: The model's name on the rate card.
        generate: Runs the model on the words of a prompt, and yields the words of the answer.
        payers: The customers, by API key.
        deadline_s: How long a caller waits for the ledger to place its hold.
    """

    ledger: ts.AsyncClient
    revenue: str
    model: str
    generate: Callable[[list[str]], AsyncIterator[str]]
    payers: Mapping[str, Payer]
    deadline_s: float = 10

    def add_to(self, server: grpc.aio.Server) -> None:
        method = grpc.unary_stream_rpc_method_handler(
            self.handle, StringValue.FromString, StringValue.SerializeToString
        )
        service = grpc.method_handlers_generic_handler("example.Echo", {"Generate": method})
        server.add_generic_rpc_handlers([service])

    # This writes instead of yielding. gRPC cancels a coroutine when the caller leaves, which ends
    # the hold at once. A generator could be left to the garbage collector.
    async def handle(self, request: StringValue, context: Context) -> None:
        metadata = context.invocation_metadata() or ()
        api_key = next((str(value) for name, value in metadata if name == "api-key"), "")
        if api_key not in self.payers:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "Unknown API key.")
        try:
            await self.answer(self.payers[api_key], request.value.split(), context)
        except ts.TallystickError as error:
            status = next(STATUS[kind] for kind in STATUS if isinstance(error, kind))
            await context.abort(status, error.message)

    async def answer(self, payer: Payer, prompt: list[str], context: Context) -> None:
        """Holds the call's largest cost, and captures its usage however the call ends."""
        card = await self.ledger.cards.current(self.ledger.principal, self.model)
        longest = card.served(self.model, ts.Usage({"input": len(prompt), "output": MAX_OUTPUT}))
        largest_cost = card.price(self.model, longest, self.ledger.now_ns())
        async with self.ledger.holds.reserve(
            payer.account,
            self.revenue,
            largest_cost,
            terms=card.terms(self.model),
            mandate=payer.mandate,
            deadline_s=self.deadline_s,
        ) as hold:
            count = 0
            async for word in self.generate(prompt):
                count += 1
                await hold.observe_usage(ts.Usage({"input": len(prompt), "output": count}))
                await context.write(StringValue(value=word))
                if count == MAX_OUTPUT:
                    break
