"""A route with an error affects only itself."""

from contextlib import AsyncExitStack

import pytest
from tests.apps.gateway.conftest import INPUT, OUTPUT
from tests.apps.gateway.monitoring.cures import cured
from tests.apps.gateway.waiting import until

from tallystick import ConfigurationError
from tallystick.texts.text_files import write_text
from tallystick_gateway import Gateway, Settings, limits
from tallystick_gateway.monitoring import expiry_scan, watchdog
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.settings import as_toml

pytestmark = pytest.mark.thorough

COST = 7 * INPUT + 5 * OUTPUT
BAD_LINES = {
    "unregistered": 'prices = { input = "2000", output = "2000" }',
    "long" * 99: 'prices = { input = "2000", output = "2000" }',
    "no-number": 'prices = { input = "2000", output = "high" }',
    "float": "prices = { input = 0.5, output = 0.5 }",
    "too-cheap": 'sold_as = "m-small"\nprices = { input = "1", output = "0.001" }',
    "no-secret": 'secret_variable = "UNSET_IN_THE_TESTS"',
    "no-tokenizer": 'tokenizer = "empty"',
    "misspelled": "max_ouput = 1",
}


@pytest.fixture
def file(place, monkeypatch):
    monkeypatch.setattr(limits, "RELOAD_EVERY_S", 0.02)
    (path := place.directory / "gateway.toml").write_text(as_toml(place.settings()))
    return path


def edit(file, old, new):
    assert old in file.read_text()
    write_text(file, file.read_text().replace(old, new, 1))


def add_route(place, file, name, line):
    table = f'[routes."{name}"]\nupstream = "{place.model.url}"\nmax_output = 9\n{line}\n'
    write_text(file, f"{file.read_text()}\n{table}")


async def cost(place, gateway, model="m-small"):
    before = place.earned
    await place.chat(gateway, model=model)
    return place.earned - before


async def test_bad_routes_neither_stop_the_start_nor_freeze_prices(place, file, caplog):
    caplog.set_level("INFO")
    (place.directory / "empty").mkdir()
    for name, line in BAD_LINES.items():
        add_route(place, file, name, line)
    async with Gateway(Settings.load(place.directory)) as gateway:
        listed = (await place.post(gateway, "models", None)).json["data"]
        assert [each["id"] for each in listed] == ["m-small"]
        edit(file, '"8000"', '"16000"')
        await until(lambda: "Reloaded" in caplog.text)
        assert await cost(place, gateway) == COST + 5 * OUTPUT
    for name in BAD_LINES:
        assert caplog.text.count(f"The route {name!r} is not applied") == 1


async def test_an_unreadable_route_keeps_its_previous_version(place, file, caplog):
    add_route(place, file, "other", 'sold_as = "m-small"')
    async with Gateway(Settings.load(place.directory)) as gateway:
        edit(file, "max_output = 100", "max_output = -1")
        await until(lambda: "'m-small' is not applied" in caplog.text)
        assert await cost(place, gateway) == COST
    edit(file, "max_output = 9", "max_output = -1")
    with pytest.raises(ConfigurationError, match=r"routes\.m-small\.max_output"):
        Settings.load(place.directory)


async def test_the_tag_latest_may_be_omitted_unless_that_names_another_model(place):
    route = place.settings({"sold_as": "m-small"}).routes["m-small"]
    routes = {"a:latest": route, "b:latest": route, "b": route.model_copy(update={"paused": True})}
    async with Gateway(place.settings(routes=routes)) as gateway:
        assert [await cost(place, gateway, model) for model in "ab"] == [COST, 0]
    assert place.model.asked[0].body["model"] == "a:latest"


async def test_each_problem_with_the_settings_has_a_cure(place, file, monkeypatch):
    monkeypatch.setattr(watchdog, "START_AFTER_S", 0)
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.05)
    add_route(place, file, "second", "max_ouput = 1\nprices_confirmed = false")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(Gateway(Settings.load(place.directory)))
        async with cured(place.directory, ProblemKind.ROUTE_DISABLED, "max_ouput"):
            edit(file, "max_ouput = 1", "")
        async with cured(place.directory, ProblemKind.DEFAULT_PRICES, "second"):
            edit(file, "prices_confirmed = false", "")
        edit(file, '"8000"', '"high"')
        async with cured(place.directory, ProblemKind.ROUTE_NOT_APPLIED, "high"):
            edit(file, '"high"', '"8000"')
        edit(file, "unit =", "max_calls = five\nunit =")
        async with cured(place.directory, ProblemKind.SETTINGS_NOT_APPLIED):
            edit(file, "= five", "= 5")
        async with cured(place.directory, ProblemKind.RESTART_NEEDED, "max_calls"):
            await stack.aclose()
            await stack.enter_async_context(Gateway(Settings.load(place.directory)))
