"""A minimal FastAPI substitute for the example in docs/guides/sdk.md, if it is not installed.

Requests are served as in Starlette: one task streams, and another waits for the client to
disconnect and then cancels the first repeatedly until it ends.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from types import ModuleType
from typing import Any
from urllib.parse import parse_qsl


class StreamingResponse:
    def __init__(self, content: AsyncIterator[str]) -> None:
        self._content = content

    async def __call__(self, receive: Callable[..., Any], send: Callable[..., Any]) -> None:
        streaming = asyncio.create_task(self._stream(send))
        watching = asyncio.create_task(self._until_disconnect(receive))
        await asyncio.wait([streaming, watching], return_when=asyncio.FIRST_COMPLETED)
        while not streaming.done():
            streaming.cancel()
            await asyncio.sleep(0)
        watching.cancel()
        if not streaming.cancelled():
            streaming.result()

    async def _stream(self, send: Callable[..., Any]) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": []})
        async for text in self._content:
            body = {"type": "http.response.body", "body": text.encode(), "more_body": True}
            await send(body)
        await send({"type": "http.response.body", "body": b"", "more_body": False})

    async def _until_disconnect(self, receive: Callable[..., Any]) -> None:
        while (await receive())["type"] != "http.disconnect":
            pass


class JSONResponse:
    def __init__(self, content: object, status_code: int) -> None:
        self._content, self._status = content, status_code

    async def __call__(self, receive: Callable[..., Any], send: Callable[..., Any]) -> None:
        del receive
        await send({"type": "http.response.start", "status": self._status, "headers": []})
        await send({"type": "http.response.body", "body": json.dumps(self._content).encode()})


class FastAPI:
    def __init__(
        self,
        *,
        lifespan: Callable[..., Any],
        exception_handlers: dict[type[Exception], Callable[..., Awaitable[Any]]],
    ) -> None:
        self.lifespan, self._handlers = lifespan, exception_handlers
        self._routes: dict[str, Callable[..., Awaitable[Any]]] = {}

    def post(self, path: str) -> Callable[..., Any]:
        return lambda endpoint: self._routes.setdefault(path, endpoint)

    async def __call__(
        self, scope: dict[str, Any], receive: Callable[..., Any], send: Callable[..., Any]
    ) -> None:
        arguments = dict(parse_qsl(scope["query_string"].decode()))
        try:
            response = await self._routes[scope["path"]](**arguments)
        except tuple(self._handlers) as error:
            kind = next(kind for kind in self._handlers if isinstance(error, kind))
            response = await self._handlers[kind](None, error)
        await response(receive, send)


def modules() -> dict[str, ModuleType]:
    """Returns the substitute modules by name, for `sys.modules`."""
    fastapi, responses = ModuleType("fastapi"), ModuleType("fastapi.responses")
    fastapi.FastAPI = FastAPI  # type: ignore[attr-defined]
    responses.JSONResponse = JSONResponse  # type: ignore[attr-defined]
    responses.StreamingResponse = StreamingResponse  # type: ignore[attr-defined]
    return {"fastapi": fastapi, "fastapi.responses": responses}
