"""Whatever history the API keys of release 0.5.0 have had, an upgrade changes none of them."""

import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import pytest
from tests.released.programs import RELEASES, python_sources

from tallystick_gateway import ApiKeys
from tallystick_gateway.customers import enrolment
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.store import customers, members

pytestmark = [pytest.mark.install, pytest.mark.timeout(600), pytest.mark.extended]
SHOWN_IN_REPORTS = ("name", "account", "tag", "parent", "label", "member", "made_at", "revoked_at")


@pytest.mark.parametrize("customer_count", [30, pytest.param(120, marks=pytest.mark.extended)])
def test_no_key_gains_or_loses_anything(tmp_path, customer_count):
    script = Path(__file__).with_name("key_histories.py")
    environment = os.environ | {"PYTHONPATH": python_sources(RELEASES["0.5.0"])}
    command = [sys.executable, script, tmp_path, str(customer_count)]
    old_keys = json.loads(subprocess.check_output(command, env=environment))
    assert len(old_keys) > 4 * customer_count

    keys = ApiKeys(tmp_path)
    for old, key in zip(old_keys, keys.all(), strict=True):
        first_key = old.pop("first_key")
        new = json.loads(json.dumps(asdict(key)))
        for each in (old, new):
            each["models"].sort()
        compared = SHOWN_IN_REPORTS if old["revoked_at"] else old
        assert {x: new[x] for x in compared} == {x: old[x] for x in compared}
        if not old["revoked_at"]:
            signer = keys.find_by_hash(old["hash"])[1].signer
            assert (signer.public_key.hex() if signer else "") == old["spend_key"]
        if first_key:  # the ledger counts the member's spending on this key
            assert members.find(keys.database, key.member_id).first_key == first_key

    overruled = members.find(keys.database, keys.get("overruled").member_id)
    assert ([*overruled.terms], [*overruled.lead_terms]) == (["models"], ["expires_at"])

    team = customers.get(keys.database, "changed")
    returning = enrolment.identify(keys.database, team, [NewMember("ann", name="again")])
    enrolment.issue(keys.database, team, returning)
    key = keys.get("again")
    assert (key.models, key.regions, key.discount, key.rate_limit) == (("a",), ("us",), 0, 5)
