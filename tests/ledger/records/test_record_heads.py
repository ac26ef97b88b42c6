"""Decoding a record's head without its CONTs."""

from dataclasses import replace

import pytest
from tests.ledger.exchange_samples import TAKEN
from tests.ledger.records.samples import METERED, NO_CARD, NO_MANDATE, NO_NAME, PRICED, USED

from tallystick_ledger import records
from tallystick_ledger.errors import FieldError


def test_decode_head_works_without_continuations() -> None:
    """Histories return only heads, so the terms in CONTs are missing."""
    heads: list[tuple[records.Record, records.Record]] = [
        (PRICED, replace(PRICED, terms=None)),
        (USED, replace(USED, usage=None)),
        (TAKEN, replace(TAKEN, exchange=None)),
        (
            METERED,
            replace(
                METERED,
                card=NO_CARD,
                model=NO_NAME,
                usage=records.ServedUsage(),
                mandate=NO_MANDATE,
            ),
        ),
    ]
    for record, head in heads:
        data = record.encode(b"n" * record.nonce_bytes)
        assert len(data) > 128
        assert records.decode_head(data[:128]) == head
        with pytest.raises(FieldError):
            records.decode(data[:128])
    flat = replace(PRICED, terms=None)
    assert records.decode_head(flat.encode(b"n" * 16)) == flat


def test_head_with_cont_hash_matches_the_encoded_record() -> None:
    data = PRICED.encode(b"n" * PRICED.nonce_bytes)
    assert PRICED.head(b"n" * 16, PRICED.record_count - 1, cont_hash=data[80:112]) == data[:128]
