"""What a provider's file may say, and what the hub stores about the provider."""

from dataclasses import replace

import pytest
from tests.apps.gateway.store.sample_teams import (
    id_of,
    keys,
    provider_file,
)
from tests.apps.gateway.store.samples import ROUTE

from tallystick import ConfigurationError
from tallystick_gateway import Route
from tallystick_gateway.hub.acceptance import pause_provider
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.store.providers import ProviderStore, Totals

__all__ = ["keys"]  # a fixture


def test_a_provider_cannot_set_what_is_the_hubs_or_take_anothers_place(keys):
    routes = [
        {"secret_variable": "VENDOR_KEY"},
        {"tokenizer": "file"},
        {"provider": "other"},
        {"finish_abandoned": True},
        {"hidden_reasoning": True},
        {"image_tokens": 10**6},
    ]
    changes = [{"routes": {"m": Route(**ROUTE, **each)}} for each in routes]
    for change in (*changes, {"fee_card": "1" * 32}, {"account": "1" * 32}):
        with pytest.raises(ConfigurationError):
            ProviderStore(keys.database).add(provider_file("lab").model_copy(update=change))


def test_joining_again_keeps_the_arrears_the_suspension_and_the_terms(keys):
    store = ProviderStore(keys.database)
    revision, (gone, lab) = store.revision(), store.all()
    store.record(id_of("lab"), Totals(900), 7, is_suspended=True)
    assert store.revision() > revision
    store.remove("lab")
    store.add(lab.file)
    assert store.all() == [gone, replace(lab, totals=Totals(900), arrears=7, is_suspended=True)]


def test_a_change_reaches_neither_a_removed_namesake_nor_a_newer_file(keys):
    store = ProviderStore(keys.database)
    gone, lab = store.all()
    namesake = provider_file("new").model_copy(update={"name": "gone"})
    store.add(namesake, {"prices": {}})
    pause_provider(keys.database, "gone", is_paused=True)
    for stale in (gone.file, namesake.model_copy(update={"meter_key": "0" * 64})):
        with pytest.raises(NotFound):
            store.remove("gone", only=stale)
    store.remove("gone", only=namesake)
    terms = {"prices": {}, "is_paused": True}
    assert store.all() == [gone, lab, replace(gone, file=namesake, terms=terms)]
