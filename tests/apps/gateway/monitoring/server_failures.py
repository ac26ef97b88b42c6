"""The ways in which model servers fail, and a server that fails in any of them."""

import asyncio
import json
from dataclasses import dataclass, field
from typing import NamedTuple

import pytest
from aiohttp import web
from tests.apps.gateway.fake_model import FakeModel

from tallystick_gateway import limits
from tallystick_gateway.monitoring import expiry_scan, watchdog
from tallystick_gateway.problems.seller_problems import ProblemKind

CLOSES, HANGS = -1, -2  # in place of a status


class Failure(NamedTuple):
    status: int
    body: str = ""


def error(status, message, **fields):
    return Failure(status, json.dumps({"error": {"message": message, **fields}}))


_PAGE = "<html><body>Welcome</body></html>"
FAILURES = {
    ProblemKind.SERVER_REJECTS_KEY: [
        error(401, "Incorrect API key provided.", code="invalid_api_key"),
        error(400, "API key not valid. Please pass a valid API key."),
    ],
    ProblemKind.SERVER_OUT_OF_CREDIT: [
        error(400, "Your credit balance is too low to access the Anthropic API."),
        error(402, "Insufficient Balance"),
        error(429, "You exceeded your current quota.", code="insufficient_quota"),
        error(429, "余额不足或无可用资源包,请充值。", code="1113"),
        error(200, "Insufficient credits", code=402),
        error(429, "No access.", details={"error_code": "enforced_spend_limit_reached"}),
        error(429, "Your project has exceeded its monthly spending cap."),
        error(429, "This request would exceed your account's monthly spend limit."),
    ],
    ProblemKind.SERVER_DENIES_ACCESS: [
        Failure(403, _PAGE),
        error(400, "This organization has been disabled."),
    ],
    ProblemKind.SERVER_BUSY: [
        error(
            429, "Rate limit reached in organization x. See billing.", code="rate_limit_exceeded"
        ),
        error(529, "Overloaded", type="overloaded_error"),
    ],
    ProblemKind.SERVER_LACKS_MODEL: [
        error(404, "The model `m` does not exist or you do not have access to it."),
        error(400, "The model `m` has been decommissioned."),
        Failure(404, _PAGE),
    ],
    ProblemKind.SERVER_REFUSES: [error(400, "No chat template."), error(422, "Invalid body.")],
    ProblemKind.SERVER_FAILS: [
        Failure(200, 'data: {"error": {"message": "The engine is dead."}}\n\n'),
        error(500, "CUDA out of memory"),
        Failure(502, _PAGE),
        error(503, "Loading model"),
    ],
    ProblemKind.SERVER_BAD_RESPONSES: [
        Failure(200, 'data: {"choices": [{"index": 0, "delta": {"content": "Hel"}}]}\n\n'),
        Failure(200, _PAGE),
        Failure(200),
        Failure(200, '{"choices": []}'),
        Failure(200, '{"base_resp": {"status_code": 1002}}'),
        Failure(301),
        Failure(CLOSES),
    ],
}


@dataclass
class FailingServer:
    """Fails the requests whose path or body contains `trigger`."""

    failure: Failure | None = None
    trigger: str = "m-small"
    port: int = 0
    model: FakeModel = field(default_factory=FakeModel)

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}/v1"

    async def start(self, tls=None):
        server = web.Server(self._handle, handler_cancellation=True)
        self._runner = web.ServerRunner(server, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port, ssl_context=tls).start()
        self.port = self._runner.addresses[0][1]

    async def stop(self):
        await self._runner.cleanup()

    async def _handle(self, request):
        failure = self.failure
        if not failure or self.trigger not in request.path + await request.text():
            return await self.model.handle(request)
        if failure.status == CLOSES:
            request.transport.close()
        if failure.status in {CLOSES, HANGS}:
            await asyncio.Event().wait()
        return web.Response(status=failure.status, text=failure.body)


@pytest.fixture
def quick_tests(monkeypatch):
    monkeypatch.setattr(watchdog, "START_AFTER_S", 0)
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.5)
    for name in ("TEST_AFTER_S", "BILLED_TEST_EVERY_S"):
        monkeypatch.setattr(limits, name, 0)
    for name in ("TEST_PAUSE_S", "STATUS_EVERY_S", "FINDINGS_EVERY_S", "WEBHOOK_POLL_S"):
        monkeypatch.setattr(limits, name, 0.05)
