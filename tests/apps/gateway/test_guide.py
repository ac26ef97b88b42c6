"""The example in docs/guides/gateway.md runs, and the reference has a gateway's metrics."""

import asyncio
import importlib.util
import re
from contextlib import nullcontext
from pathlib import Path

import aiohttp
import pytest
from tests.apps.gateway.calls.prompts import HELLO
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.fake_model import PROMPT_TOKENS

from tallystick_gateway import Gateway, metrics

pytestmark = pytest.mark.thorough


@pytest.fixture
def quoted(repository_root: Path) -> set[str]:
    page = (repository_root / "docs/reference/metrics.md").read_text(encoding="utf-8")
    return {word for code in re.findall(r"`([^`\n]+)`", page) for word in re.findall(r"\w+", code)}


async def test_guide_example_gets_a_response_and_its_cost(
    place: Place, repository_root: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = (repository_root / "docs/guides/gateway.md").read_text(encoding="utf-8")
    program = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0]
    async with Gateway(place.settings()) as gateway:
        program = program.replace("http://127.0.0.1:8080/v1", gateway.url)
        (tmp_path / "first_call.py").write_text(program.replace("API_KEY", repr(place.api_key)))
        spec = importlib.util.spec_from_file_location("first_call", tmp_path / "first_call.py")
        assert spec is not None
        assert spec.loader is not None
        module = importlib.util.module_from_spec(spec)
        await asyncio.to_thread(spec.loader.exec_module, module)
    words, cost, receipt = capsys.readouterr().out.rsplit(maxsplit=2)
    assert words == "w0 w1 w2 w3 w4"
    assert float(cost) == (PROMPT_TOKENS * INPUT + 5 * OUTPUT) / 1_000
    assert int(receipt) > 0


async def test_every_metric_is_documented_and_updated(
    place: Place, quoted: set[str], caplog: pytest.LogCaptureFixture
) -> None:
    served = []

    def serving(address, registry):
        assert address == "127.0.0.1:1"
        served.append(registry)
        return nullcontext()

    with pytest.MonkeyPatch().context() as patched:
        patched.setattr(metrics, "serve_metrics", serving)
        settings = place.settings(metrics="127.0.0.1:1")
        async with Gateway(settings) as gateway, place.client(gateway) as client:
            place.model.usage = {"surprise": 1}
            for _ in range(2):
                await client.chat.completions.create(model="m-small", messages=HELLO)
            url = gateway.url.removesuffix("/v1") + "/health"
            async with aiohttp.ClientSession() as session, session.get(url) as health:
                assert (health.status, await health.json()) == (
                    200,
                    dict.fromkeys(("ledger", "journal", "database", "load", "upstreams"), "ok"),
                )
            families = list(served[0].collect())
    names = {f"{each.name}_total" if each.type == "counter" else each.name for each in families}
    assert names == {name for name in quoted if name.startswith(metrics.PREFIX)}
    found = {
        (sample.name.removeprefix("tallystick_gateway_"), *sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
    }
    assert found["answers_total", "200"] == 3  # including /health
    assert found["tokens_total", "m-small", "output"] == 10
    assert found["hold_seconds_count",] == 2
    assert (found["unknown_usage_fields_total", "m-small"], caplog.text.count("surprise")) == (2, 1)
    assert found["loss_total", "m-small"] == found["answers_total", "502"] == 0
    assert found["uncharged",] == 0
