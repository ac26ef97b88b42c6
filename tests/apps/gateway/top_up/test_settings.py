"""The settings of top-ups, and the migration of a database from before they existed."""

import pytest
from sqlalchemy import inspect

from tallystick import ConfigurationError
from tallystick.texts.settings_files import validate_settings
from tallystick_gateway import Settings
from tallystick_gateway.settings import FILE_NAME, PaymentLink, as_toml, require_stripe_secret
from tallystick_gateway.store import schema
from tallystick_gateway.store.database import Database
from tallystick_gateway.top_up import payment_url

LINK = {"id": "plink_1", "url": "https://buy.stripe.com/abc?locale=zh", "label": '充值 "20" 🎉'}
TOP_UP = {"account": "ab" * 16, "stripe": {"currency": "USD", "links": [LINK, LINK]}}


def settings_with(directory, **more) -> Settings:
    route = {"upstream": "http://127.0.0.1:1/v1", "max_output": 5}
    own = {"directory": directory, "unit": "USD", "account": "a", "routes": {"m": route}}
    return validate_settings(Settings, own | more, "Test")


@pytest.mark.parametrize("console", [{}, {"title": "店 🎉\x7f", "time_zone": "Asia/Shanghai"}])
def test_top_up_settings_round_trip(tmp_path, console):
    settings = settings_with(tmp_path, console=console, top_up=TOP_UP)
    (tmp_path / FILE_NAME).write_text(text := as_toml(settings), encoding="utf-8")
    assert Settings.load(tmp_path).model_dump() == settings.model_dump()
    assert {"[console]", "[top_up]", "[[top_up.stripe.links]]"} <= {*text.splitlines()}


def test_stripe_needs_a_secret_and_the_console(tmp_path, monkeypatch):
    with pytest.raises(ConfigurationError, match=r"needs \[console\]"):
        settings_with(tmp_path, top_up=TOP_UP)
    settings = settings_with(tmp_path, console={}, top_up=TOP_UP)
    monkeypatch.setenv("TALLYSTICK_STRIPE_WEBHOOK_SECRET", " \n")
    with pytest.raises(ConfigurationError, match="TALLYSTICK_STRIPE_WEBHOOK_SECRET is empty"):
        require_stripe_secret(settings)


def test_a_payment_link_keeps_its_query_and_names_the_account():
    url = payment_url(PaymentLink(**LINK), b"\1" * 16)
    assert url == f"{LINK['url']}&client_reference_id={'01' * 16}"


def layout(database: Database) -> dict[str, object]:
    with database.transaction() as connection:
        found = inspect(connection)
        return {
            table: (
                {x["name"]: x | {"type": str(x["type"])} for x in found.get_columns(table)},
                found.get_pk_constraint(table),
                found.get_unique_constraints(table),
                found.get_indexes(table),
            )
            for table in found.get_table_names()
        }


@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.thorough)])
def test_the_migrations_create_the_current_schema(database: Database):
    migrated = layout(database)
    with database.transaction() as connection:
        schema.METADATA.drop_all(connection)
        schema.METADATA.create_all(connection)
    assert layout(database) == migrated


def test_a_link_in_another_currency_must_say_what_it_buys(tmp_path):
    def with_link(unit, **more):
        link = {"id": "plink_1", "url": "https://buy.stripe.com/a", "label": "100 CNY", **more}
        top_up = TOP_UP | {"stripe": {"currency": "cny", "links": [link]}}
        return settings_with(tmp_path, unit=unit, console={}, top_up=top_up)

    with pytest.raises(ConfigurationError, match="plink_1 needs `credit`"):
        with_link("USD")
    assert all((with_link("USD", credit="14 USD"), with_link("CNY"), with_link("TOKEN")))
