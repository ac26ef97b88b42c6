"""A denial's reason comes from its code, or from its message if the node sends no code."""

import pytest
from grpc import StatusCode
from tests.client.sim_cluster import rpc_error

from tallystick import AccessDenied
from tallystick.transport import submit_outcomes

ANN, BEN = b"a" * 16, b"b" * 16
REASON, PRINCIPAL = "tallystick-reason", "tallystick-principal"


@pytest.mark.parametrize(
    ("message", "metadata", "expected"),
    [
        ("other words", {REASON: "invalid_token"}, (True, None)),
        ("other words", {REASON: "other_principal", PRINCIPAL: ANN.hex()}, (False, ANN)),
        ("other words", {REASON: "other_principal", PRINCIPAL: "not hex"}, (False, None)),
        ("the read token is not good", {REASON: "a later reason"}, (False, None)),
        (
            f"this key belongs to {BEN.hex()}",
            {REASON: "other_principal", PRINCIPAL: ANN.hex()},
            (False, ANN),
        ),
        ("the read token is not good: it has expired", {}, (True, None)),
        (f"this key belongs to {BEN.hex()}", {}, (False, BEN)),
        ("the key is revoked", {}, (False, None)),
    ],
)
def test_a_code_takes_precedence_over_the_message(message, metadata, expected):
    status = rpc_error(StatusCode.PERMISSION_DENIED, message, metadata.items())
    denied = submit_outcomes.rpc_error(status, "node:1")
    assert isinstance(denied, AccessDenied)
    assert (denied.is_token_invalid, denied.key_principal) == expected


async def test_a_read_of_another_principal_names_the_keys_own(market):
    with pytest.raises(AccessDenied) as caught:
        await market.client.keys(market.payee.principal, signer=market.payer)
    assert caught.value.key_principal == market.payer.principal
    assert caught.value.__cause__.trailing_metadata()[REASON] == "other_principal"
