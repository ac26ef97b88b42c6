"""Settings survive being written for replicas, workers and the console."""

import tomllib

import pytest

from tallystick.profile import write_profile
from tallystick_gateway.settings import FILE_NAME, Route, Settings, as_toml

TEXT = "".join(map(chr, range(33))) + "\x7f\"'\\e\\\x1b.#店🎉\u2028"
URL = "http://127.0.0.1:1/v1"
LINK = {"id": "plink_1", "url": "https://pay.invalid/a", "label": TEXT}
ROUTE = {
    **dict.fromkeys(("model", "sold_as", "secret_variable", "tokenizer"), TEXT),
    **dict.fromkeys(("fields", "refused_fields", "order"), ("a", TEXT)),
    "upstream": URL,
    "max_output": 9,
    "prices": {"input": "0.15", "output": "free"},
    "stream_upstream": False,
    "cap_field": "max_tokens",
    "context_length": 7,
    "max_input": 6,
    "default_output": 5,
    "listed_as": "",
    "hidden_reasoning": True,
    "max_price": {"input": "2", "output": "0.5"},
    "provider": "lab",
    "region": "eu",
    "upstreams": [{"upstream": URL, "fields": [], "prices": {"input": "1", "output": "2"}}],
}
CONSOLE = {
    "url": "https://example.com/ai",
    "title": TEXT,
    "notice": TEXT,
    "time_zone": "Asia/Shanghai",
    "node_metrics": ["127.0.0.1:1", "[::1]:2"],
    "trusted_proxies": ["100.64.0.0/10", "::1"],
    "oidc": {"issuer": "https://example.com", "client_id": "a", "teams": {TEXT: {"leads": [TEXT]}}},
}
STRIPE = {"currency": "usd", "links": [LINK | {"credit": "20 USD"}, LINK], "secret_variable": "S"}
ALL = {
    **dict.fromkeys(("profile", "key", "price_key", "register_key", "name", "region"), "other"),
    **dict.fromkeys(("listen", "admin_listen", "metrics"), "127.0.0.1:3"),
    **dict.fromkeys(("commission", "max_arrears", "max_call_cost"), "2.5"),
    "unit": "USD",
    "account": TEXT,
    "database": TEXT,
    "cors_origins": [],
    "max_provider_output": 9,
    "publish_prices": False,
    "routes": {TEXT: ROUTE, "a.b/c": {"max_output": 1, "order": "price"}},
    "console": CONSOLE,
    "webhook": {"url": "http://127.0.0.1:4/a?b=c", "events": ["*"], "low_balance": "2"},
    "top_up": {"account": "ab" * 16, "key": "k", "stripe": STRIPE},
}


def test_every_setting_survives_toml_and_json(tmp_path):
    settings = Settings.model_validate(ALL | {"directory": tmp_path})
    stripe, route = settings.top_up.stripe, settings.routes[TEXT]
    for section in (settings, settings.console, settings.top_up, stripe, stripe.links[0], route):
        for name, field in type(section).model_fields.items():
            if isinstance(default := field.default, int | float):
                vars(section)[name] = not default if isinstance(default, bool) else default + 1
            assert getattr(section, name) != default, f"give {name} a value above"
    (tmp_path / FILE_NAME).write_text(as_toml(settings), encoding="utf-8")
    for read in (Settings.load(tmp_path), Settings.model_validate_json(settings.model_dump_json())):
        assert read.model_dump() == settings.model_dump()


def test_unset_settings_are_omitted_for_older_replicas(tmp_path):
    given = {
        "unit": "USD",
        "account": "a",
        "routes": {"m": {"upstream": URL, "max_output": 1, "upstreams": [{"upstream": URL}]}},
        "console": {},
        "top_up": {"account": "ab" * 16, "stripe": {"currency": "usd", "links": [LINK]}},
    }
    settings = Settings.model_validate(given | {"directory": tmp_path})
    in_worker = Settings.model_validate_json(settings.model_dump_json())
    assert tomllib.loads(as_toml(settings)) == tomllib.loads(as_toml(in_worker)) == given


@pytest.mark.parametrize("credit", ["0", "0.00 USD", "-1", "20 EUR", "free", "", 1.5])
def test_invalid_payment_link_credit_is_rejected(tmp_path, credit):
    top_up = ALL["top_up"] | {"stripe": STRIPE | {"links": [LINK | {"credit": credit}]}}
    with pytest.raises(ValueError, match=r"invalid credit|must be quoted"):
        Settings.model_validate(ALL | {"directory": tmp_path, "top_up": top_up})


def test_a_profile_keeps_a_path_with_special_characters(tmp_path):
    write_profile(tmp_path / "p", endpoints=("a:1",), key='a\n"\\')
    assert tomllib.loads((tmp_path / "p").read_text())["key"] == 'a\n"\\'


def test_deleted_settings_of_a_route_still_open():
    route = {"upstream": "http://127.0.0.1:1/v1", "max_output": 9}
    deleted = {"wait_for_usage": True, "probe_usage": False, "recount": "report"}
    stored = Route.model_validate(route | deleted | {"upstreams": [route | deleted]})
    assert stored == Route.model_validate(route | {"upstreams": [route]})
    for_joined = Route.model_validate({"max_output": 9, "recount": "charge"})
    assert for_joined == Route(max_output=9, order="price")
