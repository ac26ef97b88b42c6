"""A vendor's API that needs a key and has several kinds of model. It can also act as Ollama."""

from collections.abc import Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field

from aiohttp import web
from anyio.from_thread import start_blocking_portal
from tests.apps.gateway.fake_model import FakeModel

KEY = "vendor-secret-4711"
MODELS = {"large": "completion", "vectors": "embedding", "whisper-1": "audio"}


@dataclass
class Vendor:
    models: dict[str, str] = field(default_factory=MODELS.copy)  # with their capabilities
    key: str = KEY
    url: str = ""
    redirects_to: str = ""
    requests: list[tuple[str, str]] = field(default_factory=list)  # paths and keys
    model: FakeModel = field(default_factory=FakeModel)

    async def handle(self, request: web.Request) -> web.StreamResponse:
        key = request.headers.get("Authorization", "").removeprefix("Bearer ")
        self.requests.append((request.path, key))
        if self.redirects_to:
            raise web.HTTPTemporaryRedirect(self.redirects_to + request.path.removeprefix("/v1"))
        if key != self.key:
            return web.json_response({"error": {"message": f"Incorrect key: {key}"}}, status=401)
        if request.path == "/v1/models":
            return web.json_response({"data": [{"id": each} for each in self.models]})
        capability = self.models.get((await request.json()).get("model"))
        if request.path == "/api/show":
            return web.json_response({"capabilities": [capability]})
        if capability != ("embedding" if request.path == "/v1/embeddings" else "completion"):
            return web.json_response({"error": {"message": "Wrong API."}}, status=400)
        return await self.model.handle(request)


@asynccontextmanager
async def _serving(vendor: Vendor):
    runner = web.ServerRunner(web.Server(vendor.handle), shutdown_timeout=1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    vendor.url = f"http://127.0.0.1:{runner.addresses[0][1]}/v1"
    try:
        yield vendor
    finally:
        await runner.cleanup()


@contextmanager
def running_vendor(kind=Vendor, **fields) -> Iterator[Vendor]:
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(_serving(kind(**fields))) as vendor,
    ):
        yield vendor
