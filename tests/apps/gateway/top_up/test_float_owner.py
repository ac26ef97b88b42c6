"""Only a float's owner replaces the gateway's key for it."""

import asyncio

import pytest

from tallystick import Client, InvalidArgument, Scope, Signer, SigningKey
from tallystick_gateway.settings import TopUp
from tallystick_gateway.top_up import open_float


async def test_neither_a_stranger_nor_an_auditor_gives_the_gateway_a_key(place):
    def attempt():
        with Client.from_profile(place.directory.parent) as client:
            client.keys.add(key := SigningKey(b"a" * 32), Scope.AUDIT)
            for signer in (place.market.payee, Signer(key, client.principal)):
                with pytest.raises(InvalidArgument, match="does not own"):
                    open_float(client, place.directory, owner=signer, **options)

    top_up = TopUp(account=place.market.payer_account.hex())
    options = {"unit": "TOKEN", "daily_limit": 5, "existing": top_up}
    await asyncio.to_thread(attempt)
    assert not (place.directory / top_up.key).exists()
