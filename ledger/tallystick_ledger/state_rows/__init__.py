"""The row types of the ledger's state, and the state digest computed from them.

Each table has a frozen dataclass with an encoding, a table number and a primary key. `digest`
hashes the rows in order of table, then key. Integer keys compare numerically, so `key_bytes`
returns them big-endian. Source: format.md section 10.
"""

import hashlib
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from tallystick_ledger.errors import RowError
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.state_rows.base import Row, Table
from tallystick_ledger.state_rows.channel import ChannelRow, ChannelStatus
from tallystick_ledger.state_rows.claim import ClaimRow, ClaimStatus
from tallystick_ledger.state_rows.correction import CorrectionRow, DisputeRow, DisputeStatus
from tallystick_ledger.state_rows.exchange import ExchangeRow
from tallystick_ledger.state_rows.idempotency import LiveIdRow, ReferenceRow, ReferenceWindowRow
from tallystick_ledger.state_rows.issuer import ConsentRow, UnitControlRow
from tallystick_ledger.state_rows.key_recovery import RecoveryRow
from tallystick_ledger.state_rows.limit import LimitKey, LimitRow, LineRow, MarkRow, ZoneRow
from tallystick_ledger.state_rows.mandate import MandatedHoldRow, MandateRow
from tallystick_ledger.state_rows.membership import AuthorityRow, NodeRow, QuorumRow
from tallystick_ledger.state_rows.money import (
    AccountFlags,
    AccountRow,
    DestinationRow,
    HoldRow,
    HoldStatus,
)
from tallystick_ledger.state_rows.netting import (
    AdmissionRow,
    DeferredUnitRow,
    MemberRow,
    MemberStatus,
    PairRow,
    WindowRow,
    WindowStatus,
)
from tallystick_ledger.state_rows.prices import CardRow, CardStatus, PriceLineRow, TermsRow
from tallystick_ledger.state_rows.proposals import ChangeOverRow, OrderRow, RulesRow
from tallystick_ledger.state_rows.quote import QuoteKeyRow, QuoteRow
from tallystick_ledger.state_rows.registry import (
    ForgottenKeyRow,
    KeyRow,
    KeyStatus,
    LedgerRow,
    NameRow,
    PrincipalRow,
    UnitRow,
)
from tallystick_ledger.state_rows.subsidy import (
    GrantRow,
    GrantStatus,
    ListRow,
    RelationRow,
    Share,
    SharesRow,
)

STATE_DOMAIN: Final = b"tallystick/state/v1\0"

_ROW_PREFIX: Final = struct.Struct("<HHI")

ROW_TYPES: Final[dict[Table, type[Row]]] = {
    row.TABLE: row
    for row in (
        LedgerRow,
        PrincipalRow,
        KeyRow,
        NameRow,
        UnitRow,
        AccountRow,
        HoldRow,
        LiveIdRow,
        ReferenceRow,
        ChannelRow,
        CardRow,
        PriceLineRow,
        QuoteRow,
        TermsRow,
        CorrectionRow,
        DisputeRow,
        MandateRow,
        GrantRow,
        SharesRow,
        LimitRow,
        LineRow,
        MarkRow,
        ZoneRow,
        ListRow,
        RelationRow,
        DeferredUnitRow,
        MemberRow,
        WindowRow,
        PairRow,
        ClaimRow,
        RecoveryRow,
        ExchangeRow,
        RulesRow,
        OrderRow,
        AdmissionRow,
        QuoteKeyRow,
        ForgottenKeyRow,
        ReferenceWindowRow,
        ChangeOverRow,
        NodeRow,
        QuorumRow,
        AuthorityRow,
        MandatedHoldRow,
        DestinationRow,
        UnitControlRow,
        ConsentRow,
    )
}


def framed(row: Row) -> bytes:
    """Encodes a row with its table number and length, as in digests and snapshots."""
    return _frame_row(row.TABLE, row.encode())


def split_rows(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the table number and content of each framed row in `data`.

    `data` is a concatenation of complete rows in the format of `framed`, such as a kernel's state
    dump.
    """
    at = 0
    while at < len(data):
        table, _, size = _ROW_PREFIX.unpack_from(data, at)
        at += _ROW_PREFIX.size
        yield table, data[at : at + size]
        at += size


def digest(ledger_id: LedgerId, rows: Iterable[Row]) -> bytes:
    """Returns the state digest: a SHA-256 hash of all rows, sorted by table and key.

    Raises:
        RowError: Two rows of a table have the same key.
    """
    tables: defaultdict[type[Row], list[bytes]] = defaultdict(list)
    for row in rows:
        tables[type(row)].append(row.encode())
    state = hashlib.sha256(STATE_DOMAIN + ledger_id)
    for row_type in sorted(tables, key=lambda row_type: row_type.TABLE):
        previous, key_of = None, row_type.key_reader()
        for key, content in sorted([(key_of(each), each) for each in tables[row_type]]):
            if key == previous:
                raise RowError(f"duplicate key in table {row_type.TABLE.name}")
            previous = key
            state.update(_frame_row(row_type.TABLE, content))
    return state.digest()


def _frame_row(table: Table, content: bytes) -> bytes:
    return _ROW_PREFIX.pack(table, 0, len(content)) + content


__all__ = [
    "ROW_TYPES",
    "STATE_DOMAIN",
    "AccountFlags",
    "AccountRow",
    "AdmissionRow",
    "AuthorityRow",
    "CardRow",
    "CardStatus",
    "ChangeOverRow",
    "ChannelRow",
    "ChannelStatus",
    "ClaimRow",
    "ClaimStatus",
    "ConsentRow",
    "CorrectionRow",
    "DeferredUnitRow",
    "DestinationRow",
    "DisputeRow",
    "DisputeStatus",
    "ExchangeRow",
    "ForgottenKeyRow",
    "GrantRow",
    "GrantStatus",
    "HoldRow",
    "HoldStatus",
    "KeyRow",
    "KeyStatus",
    "LedgerRow",
    "LimitKey",
    "LimitRow",
    "LineRow",
    "ListRow",
    "LiveIdRow",
    "MandateRow",
    "MandatedHoldRow",
    "MarkRow",
    "MemberRow",
    "MemberStatus",
    "NameRow",
    "NodeRow",
    "OrderRow",
    "PairRow",
    "PriceLineRow",
    "PrincipalRow",
    "QuorumRow",
    "QuoteKeyRow",
    "QuoteRow",
    "RecoveryRow",
    "ReferenceRow",
    "ReferenceWindowRow",
    "RelationRow",
    "Row",
    "RulesRow",
    "Share",
    "SharesRow",
    "Table",
    "TermsRow",
    "UnitControlRow",
    "UnitRow",
    "WindowRow",
    "WindowStatus",
    "ZoneRow",
    "digest",
    "framed",
    "split_rows",
]
