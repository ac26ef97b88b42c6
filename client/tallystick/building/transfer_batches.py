"""Validates and encodes all rows of `payments.transfer_many`, before any row is sent."""

import asyncio
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tallystick.building.draft import build, require_amount
from tallystick.building.references import Reference, key_number, key_to_pay_with
from tallystick.errors import InvalidArgument
from tallystick_ledger.encoding import bulk
from tallystick_ledger.limits import ID_BYTES, MAX_RECORDS, NONCE_BYTES


def key_numbers(
    keys: Sequence[Reference], number_of: Callable[[Reference], int] = key_number
) -> list[int]:
    """Returns the number of each idempotency key, or raises InvalidArgument."""
    if isinstance(keys, str | bytes | set | frozenset) or not hasattr(keys, "__len__"):
        raise InvalidArgument(
            f"Invalid idempotency_keys: a {type(keys).__name__}. Expected a list."
        )
    numbers = []
    for row, key in enumerate(keys):
        try:
            numbers.append(number_of(key))
        except InvalidArgument as error:
            raise (_in_row(row, error) if len(keys) > 1 else error) from None
    return numbers


def distinct_key_numbers(keys: Sequence[Reference]) -> bytes:
    """Returns the keys as a column of 16 bytes each, or raises InvalidArgument if two are equal."""
    rows: dict[int, int] = {}
    for row, number in enumerate(key_numbers(keys, key_to_pay_with)):
        first = rows.setdefault(number, row)
        if first != row:
            raise InvalidArgument(
                f"Rows {first} and {row} have the same idempotency key: {keys[first]!r} and "
                f"{keys[row]!r}.",
                advice="Give each row a key of its own that starts with a letter.",
            )
    return b"".join(number.to_bytes(ID_BYTES, "little") for number in rows)


@dataclass(frozen=True, slots=True)
class TransferColumns:
    """The rows of a batch. Accounts and idempotency keys have 16 bytes per row."""

    debits: bytes
    credits: bytes
    amounts: Sequence[int]
    keys: bytes | None

    async def encode(self, random_bytes: Callable[[int], bytes]) -> list[bytes]:
        """Returns the records of each envelope.

        Raises:
            InvalidArgument: The columns differ in length, or a row is invalid.
            TypeError: An amount is not an int.
        """
        count = len(self.amounts)
        if not len(self.debits) == len(self.credits) == count * ID_BYTES:
            raise InvalidArgument(
                "debit_accounts, credit_accounts and amounts must have the same length."
            )
        if self.keys is not None and len(self.keys) != count * ID_BYTES:
            raise InvalidArgument("idempotency_keys and amounts must have the same length.")
        envelopes = []
        for start in range(0, count, MAX_RECORDS):
            end = min(start + MAX_RECORDS, count)
            try:
                envelopes.append(self._encode_rows(start, end, random_bytes))
            except InvalidArgument:
                self._raise_for_invalid_row(range(start, end), random_bytes)
                raise
            await asyncio.sleep(0)  # a large batch must not stall the client's other calls
        return envelopes

    def _encode_rows(self, start: int, end: int, random_bytes: Callable[[int], bytes]) -> bytes:
        amounts, ids = self.amounts[start:end], slice(start * ID_BYTES, end * ID_BYTES)
        if not isinstance(amounts, array):
            amounts = [*map(require_amount, amounts)]
        return build(
            bulk.transfers,
            self.debits[ids],
            self.credits[ids],
            amounts,
            random_bytes(len(amounts) * NONCE_BYTES),
            None if self.keys is None else self.keys[ids],
            unique=self.keys is not None,
        )

    def _raise_for_invalid_row(self, rows: range, random_bytes: Callable[[int], bytes]) -> None:
        for row in rows:
            try:
                self._encode_rows(row, row + 1, random_bytes)
            except InvalidArgument as error:
                raise _in_row(row, error) from None


def _in_row(row: int, error: InvalidArgument) -> InvalidArgument:
    located = InvalidArgument(f"Row {row}: {error.details}", advice=error.advice)
    located.code = error.code
    return located
