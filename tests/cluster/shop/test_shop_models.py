"""Which models `tallystick shop` sells, and at which prices."""

import io

import pytest
from tests.apps.gateway.fake_vendor import running_vendor

from tallystick import InvalidArgument
from tallystick_cluster.shop import models
from tallystick_gateway import Route


@pytest.fixture
def vendor():
    with running_vendor(key="") as server:
        yield server


def choose(vendor, price=""):
    routes = models.choose_routes(Route(upstream=vendor.url, max_output=9), "", price, None, "USD")
    return {name: (x.max_output, x.prices, x.prices_confirmed) for name, x in routes.items()}


def test_without_a_terminal_no_price_is_invented(vendor, capsys):
    with pytest.raises(InvalidArgument) as caught:
        choose(vendor)
    assert "--price" in caught.value.advice
    assert "whisper-1 is not sold" in capsys.readouterr().err


@pytest.mark.parametrize("has_list", [False, True])
@pytest.mark.parametrize(
    ("option", "expected"),
    [
        (None, [(16_384, "auto"), (32_768, "auto"), (0, None)]),
        (50, [(50, None), (50, None), (0, None)]),
    ],
)
def test_each_model_has_its_own_output_limit(tmp_path, has_list, option, expected):
    kinds = {"gpt-4o": "completion", "own": "completion", "vectors": "embedding"}
    (path := tmp_path / "prices.csv").write_text(
        "model,input,output\ngpt-4o,3,15\nown,3,15\nvectors,3,\n"
    )
    prices = ("", path) if has_list else ("input=3,output=15", None)
    with running_vendor(key="", models=kinds) as vendor:
        routes = models.choose_routes(models.server_of(vendor.url, "", option), "", *prices, "USD")
    assert [(routes[x].max_output, routes[x].default_output) for x in kinds] == expected


@pytest.mark.usefixtures("capsys")
def test_a_terminal_is_asked_until_each_price_is_valid(vendor, monkeypatch):
    monkeypatch.setattr(models, "can_ask", lambda: True)
    monkeypatch.setattr("sys.stdin", io.StringIO("\n0\n1,500\n3 USD\n15\nfree\n"))
    assert choose(vendor) == {
        "large": (9, {"input": "3", "output": "15"}, True),
        "vectors": (0, {"input": "free"}, True),
    }


def test_ollama_is_asked_for_capabilities_and_loads_no_model(vendor):
    vendor.models = {"embedded-c:latest": "completion", "paraphrase:latest": "embedding"}
    assert choose(vendor, "input=1,output=2") == {
        "embedded-c:latest": (9, {"input": "1", "output": "2"}, True),
        "paraphrase:latest": (0, {"input": "1"}, True),
    }
    assert {path for path, _ in vendor.requests} == {"/v1/models", "/api/show"}


def test_a_known_model_takes_images_and_a_low_price_gets_a_warning(capsys):
    with running_vendor(key="", models={"gpt-4o": "completion"}) as server:
        route = Route(upstream=server.url, max_output=9)
        routes = models.choose_routes(route, "", "input=3,output=9", None, "USD")
    assert routes["gpt-4o"].image_tokens > 0
    assert "list prices: output 9 < 10." in capsys.readouterr().err
