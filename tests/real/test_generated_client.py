"""A client that openapi-python-client generates from the description changes only what it sets."""

import asyncio
import os
import subprocess

import pytest
from tests.apps.gateway.http.admin_shop import TOKEN, home, place, shop  # noqa: F401 - fixtures

from tallystick_gateway import Restrictions

pytestmark = [pytest.mark.real, pytest.mark.extended]
_PROGRAM = """
import sys
from shop import AuthenticatedClient
from shop.api.admin import change_key
from shop.models import KeyChange

client = AuthenticatedClient(base_url=sys.argv[1], token=sys.argv[2])
assert change_key.sync("ann", client=client, body=KeyChange(discount="5")).discount == 500
"""


async def test_a_discount_lifts_no_restriction(shop, repository_root, tmp_path):  # noqa: F811
    python = os.environ.get("OPENAPI_PYTHON", repository_root / ".build/real/openapi/bin/python")
    await shop.hub.customer("ann")
    shop.keys.restrict("ann", Restrictions(expires_at=7, rate_limit=5, max_price="input=2"))
    await shop.start()
    (tmp_path / "config.json").write_text('{"post_hooks": []}')
    generate = (
        "-m openapi_python_client generate --meta none --config config.json --output-path shop"
    )
    for arguments in (
        [*generate.split(), "--path", repository_root / "docs/reference/openapi.json"],
        ["-c", _PROGRAM, shop.url, TOKEN],
    ):
        await asyncio.to_thread(subprocess.run, [python, *arguments], cwd=tmp_path, check=True)
    key = shop.keys.get("ann")
    assert (key.expires_at, key.rate_limit, key.max_price) == (7, 5, "input=2")
