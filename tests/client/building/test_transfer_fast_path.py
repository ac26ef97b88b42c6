"""The transfer fast path accepts the same input as `Transfer` and produces the same bytes."""

from itertools import product

import pytest

from tallystick.building.transfer_fast_path import fast_path_transfer
from tallystick_ledger.errors import FieldError, LedgerError
from tallystick_ledger.records import Transfer

ONE, OTHER, NONCE = bytes(range(16)), bytes(16), bytes(15) + b"n"


def test_fast_path_matches_transfer_record_at_boundary_values() -> None:
    accounts = (ONE, OTHER, ONE[1:], ONE + b"x", bytearray(ONE), "a name", None)
    numbers = (-1, 0, 1, 2**64, 2**128 - 1, 2**128, 1.0, True)
    taken = 0
    for arguments in product(accounts, accounts, numbers, numbers, (False, True)):
        plain = fast_path_transfer(*arguments)
        try:
            expected = Transfer(*arguments).encode(NONCE)
        except LedgerError:
            expected = None
        assert (plain and plain.encode(NONCE)) == expected, arguments
        taken += plain is not None
    assert taken == 2 * 3 * (4 + 3)


@pytest.mark.parametrize("nonce", [bytes(16), NONCE[1:], NONCE + b"x"])
def test_fast_path_rejects_an_invalid_nonce(nonce: bytes) -> None:
    with pytest.raises(FieldError, match="nonce"):
        fast_path_transfer(ONE, OTHER, 1, 0, False).encode(nonce)
