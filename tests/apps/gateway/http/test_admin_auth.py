"""The admin API's tokens and their scopes."""

import asyncio

import pytest
from tests.apps.gateway.store.sample_teams import (
    database,
    keys,
    last_entry,
    name_or_error,
)

from tallystick import InvalidArgument
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.http.admin_auth import AdminAuthenticator
from tallystick_gateway.http.routes import HttpRoute, split_admin
from tallystick_gateway.problems.errors import NameTaken, NotFound
from tallystick_gateway.store.admin_tokens import AdminTokens

__all__ = ["database", "keys"]  # fixtures
INVALID = "invalid_admin_token"


def ask(authenticator, header, scope="credits:write"):
    request = {"method": "GET", "path": "/", "headers": [(b"authorization", header.encode())]}
    return name_or_error(authenticator.authorize(Exchange(request, None, None), scope))


async def test_without_named_tokens_only_the_environments_works(database):
    for own, header, expected in (
        ("", "Bearer ", "unknown_url"),
        ("secret", "Bearer secret", "environment"),
        ("secret", "Basic secret", INVALID),
        ("secret", "Bearer secre", INVALID),
    ):
        assert await ask(AdminAuthenticator(database, own), header) == expected


async def test_a_token_has_its_scopes_until_it_is_revoked(keys, database):
    tokens, authenticator = AdminTokens(keys.database), AdminAuthenticator(database, "")
    root = "Bearer " + tokens.create("root", ["all"])
    reader = "Bearer " + tokens.create("reader", ["credits:read", "codes:write"])
    assert last_entry(keys).action == "token.created"
    expected = {
        (root, "custody:write"): "root",
        (reader, "credits:read"): "reader",
        (reader, "credits:write"): "insufficient_scope",
        (reader, None): "reader",
        ("", None): INVALID,
    }
    assert await asyncio.gather(*(ask(authenticator, *x) for x in expected)) == [*expected.values()]
    tokens.revoke("root")
    fingerprint = last_entry(keys).text("fingerprint")
    new = "Bearer " + tokens.create("root", ["all"])
    for error, refused, *arguments in (
        (NotFound, tokens.revoke, "root", fingerprint),
        (NotFound, tokens.revoke, "unknown"),
        (NameTaken, tokens.create, "root", ["all"]),
        (NameTaken, tokens.create, "environment", ["all"]),
        (InvalidArgument, tokens.create, "new", ["credits"]),
    ):
        with pytest.raises(error):
            refused(*arguments)
    found = [await ask(authenticator, each, None) for each in (root, new, reader)]
    assert found == [INVALID, "root", "reader"]


def test_a_listener_for_the_admin_api_takes_it_from_the_public_one():
    public, admin = (HttpRoute((), path, None) for path in ("/v1/balance", "/admin/v1/keys"))
    assert split_admin([public, admin]) == ([public], [admin])
