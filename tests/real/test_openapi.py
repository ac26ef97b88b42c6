"""schemathesis calls every described operation with generated requests, valid and invalid."""

import asyncio
import os

import pytest
from tests.apps.gateway.http.admin_shop import TOKEN, fill_float, home, place, shop  # noqa: F401

from tallystick_gateway import limits

# ruff: noqa: F811 - fixtures
pytestmark = [pytest.mark.real, pytest.mark.extended]
_CHECKS = "not_a_server_error,content_type_conformance,response_schema_conformance"
# Without these, nearly all requests would be refused for an unknown name or a bad amount.
_CONFIG = """
[dictionaries.names]
values = ["ann", "lab-a"]
[dictionaries.amounts]
values = ["1", "0.000000001", "0"]
[dictionaries.words]
values = ["bank", "a", "b", "c"]
[parameters]
"body.account" = { dictionary = "names", probability = 0.8 }
"body.like" = { dictionary = "names", probability = 0.8 }
"body.amount" = { dictionary = "amounts", probability = 0.8 }
"body.daily_limit" = { dictionary = "amounts", probability = 0.8 }
"body.source" = { dictionary = "words", probability = 0.8 }
"body.payment_id" = { dictionary = "words", probability = 0.8 }
"path.name" = { dictionary = "names", probability = 0.7 }
"""


@pytest.mark.parametrize("tag", ["admin", "customer"])
async def test_no_request_causes_a_server_error(shop, tag, repository_root, tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "MAX_READS_PER_MINUTE", 10**6)
    key, _ = await shop.hub.customer("ann")
    await fill_float(shop, 10**12)
    await shop.start()
    await shop.receipt(key)
    (tmp_path / "schemathesis.toml").write_text(_CONFIG)
    process = await asyncio.create_subprocess_exec(
        os.environ.get("SCHEMATHESIS", repository_root / ".build/real/schemathesis/bin/st"),
        *f"run {shop.url}/openapi.json --include-tag {tag} --checks {_CHECKS} --seed 1".split(),
        "--phases",
        "coverage,fuzzing",
        "--max-examples",
        "25",
        "--continue-on-failure",
        "--header",
        f"Authorization: Bearer {TOKEN if tag == 'admin' else key}",
        cwd=tmp_path,
        stdout=asyncio.subprocess.PIPE,
    )
    print(output := (await process.communicate())[0].decode())
    assert process.returncode == 0, output
