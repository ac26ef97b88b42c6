"""Sample records, and strategies for their fields."""

from dataclasses import dataclass
from typing import Final

from hypothesis import strategies as st

from tallystick_ledger import limits, records
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    AccountId,
    CardId,
    HoldId,
    MandateId,
    NameId,
    PrincipalId,
    TimestampNs,
)
from tallystick_ledger.records import kinds

A: Final = AccountId(b"a" * 16)
B: Final = AccountId(b"b" * 16)
HOLD: Final = HoldId(b"h" * 16)
PRINCIPAL: Final = PrincipalId(b"p" * 16)
TIME: Final = TimestampNs(2**63 + 5)
id_bytes = st.binary(min_size=16, max_size=16)
amounts = st.integers(1, limits.MAX_U128)
times = st.integers(0, limits.MAX_U64).map(TimestampNs)
nonces = id_bytes.filter(any)
pairs = st.tuples(id_bytes, id_bytes).filter(lambda pair: pair[0] != pair[1])
references = st.one_of(
    st.tuples(st.integers(0, limits.MAX_U128), st.just(value=False)),
    st.tuples(amounts, st.just(value=True)),
)


@dataclass(frozen=True)
class Spoiled:
    """A record, one change to its bytes, and the expected code."""

    record: records.Record
    offset: int
    value: bytes
    code: Code

    def __str__(self) -> str:
        return f"{self.record.KIND.name}-{self.offset}-{self.code.name}"


CARD_ID: Final = CardId(b"c" * 16)
MODEL, METER = NameId(b"m" * 16), NameId(b"n" * 16)
NO_CARD, NO_NAME, NO_MANDATE = CardId(bytes(16)), NameId(bytes(16)), MandateId(bytes(16))
TERMS: Final = records.CardTerms(CARD_ID, MODEL, (METER,), (), b"e" * 16, kinds.Overrun.CAP)
PRICED: Final = records.Reserve(A, B, 5, TIME, 7, unique=True, terms=TERMS)
USAGE: Final = records.ServedUsage(METER, lines=((MODEL, 3), (METER, 2**64 - 1)))
USED: Final = records.Capture(HOLD, 5, kinds.CaptureSource.ESTIMATED, usage=USAGE)
MANDATE_ID: Final = MandateId(b"d" * 16)
METERED: Final = records.Meter(
    A, B, 5, CARD_ID, MODEL, USAGE, reference=7, unique=True, mandate=MANDATE_ID
)
