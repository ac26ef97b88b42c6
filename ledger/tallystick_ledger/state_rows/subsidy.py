"""The state rows of grants, their shares of holds, lists and relations.

A grant's money is in the account with the grant's id. List rows (table 24) vary in length. All
other rows have a fixed length.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.binary_layout import (
    Layout,
    Packed,
    id_at,
    items_at,
    u16_at,
    u32_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.errors import RowError
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    GrantId,
    HoldId,
    ListId,
    PrincipalId,
    TimestampNs,
)
from tallystick_ledger.state_rows.base import Row, Table


class GrantStatus(IntEnum):
    """The status of a grant. A grant that is not open pays only for existing holds."""

    OPEN = 1
    EXPIRED = 2
    CLAWED_BACK = 3


@dataclass(frozen=True, slots=True)
class GrantRow(Row):
    """A grant with its restrictions. Its money is in the account with the same id.

    Attributes:
        grant: The id of the grant and of its account.
        pool_account: The account that funded the grant and receives the remainder.
        grantee: The principal whose holds the grant subsidizes.
        providers: A LIST of the principals that may be paid; zero for any.
        models: A LIST of eligible models; zero for any.
        regions: A LIST of eligible regions; zero for any.
        registrar: The principal whose RELATION records apply; zero for none.
        exclusivity: A tag that the grantee's active grants cannot share; zero for none.
        amount: The amount granted.
        cap: The maximum that the grant pays per charge; 0 for no cap.
        expires_at_ns: The time at which the remainder is returned.
        created_at_ns: The timestamp of the GRANT, the final tie-breaker in payment order.
        ended_at_ns: The time at which it expired or was clawed back; 0 while open.
        settled_at_ns: The time at which it had ended and no hold used it; 0 until then.
        ratio: The grant's share of each charge, in parts per million.
        priority: The payment order. Grants with a lower number pay first.
        status: The grant's status.
    """

    TABLE = Table.GRANT
    LAYOUT = Layout(
        200,
        grant=id_at(0),
        pool_account=id_at(16),
        grantee=id_at(32),
        providers=id_at(48),
        models=id_at(64),
        regions=id_at(80),
        registrar=id_at(96),
        exclusivity=id_at(112),
        amount=u128_at(128),
        cap=u128_at(144),
        expires_at_ns=u64_at(160),
        created_at_ns=u64_at(168),
        ended_at_ns=u64_at(176),
        settled_at_ns=u64_at(184),
        ratio=u32_at(192),
        priority=u16_at(196),
        status=u16_at(198, GrantStatus),
    )

    grant: GrantId
    pool_account: AccountId
    grantee: PrincipalId
    providers: ListId
    models: ListId
    regions: ListId
    registrar: PrincipalId
    exclusivity: bytes
    amount: Amount
    cap: Amount
    expires_at_ns: TimestampNs
    created_at_ns: TimestampNs
    ended_at_ns: TimestampNs
    settled_at_ns: TimestampNs
    ratio: int
    priority: int
    status: GrantStatus

    @property
    def is_open(self) -> bool:
        """Whether the grant's status is OPEN."""
        return self.status is GrantStatus.OPEN

    @property
    def burn_order(self) -> tuple[int, int, int]:
        """The sort key for the order in which grants pay: priority, expiry, creation time.

        There are no ties, since record timestamps are unique.
        """
        return self.priority, self.expires_at_ns, self.created_at_ns

    def is_live(self, timestamp_ns: int) -> bool:
        """Returns whether the grant is open and unexpired at `timestamp_ns`."""
        return self.is_open and timestamp_ns < self.expires_at_ns


@dataclass(frozen=True, slots=True)
class Share(Packed):
    """The part of a hold that one grant funds.

    Attributes:
        grant: The grant's id.
        maximum: The amount reserved from the grant; at least 1.
        paid: The amount captured from the grant so far.
    """

    LAYOUT = Layout(48, grant=id_at(0), maximum=u128_at(16), paid=u128_at(32))

    grant: GrantId
    maximum: Amount
    paid: Amount = Amount(0)  # noqa: RUF009 - a number

    @property
    def rest(self) -> int:
        """The part of the share that has not been paid."""
        return self.maximum - self.paid


@dataclass(frozen=True, slots=True)
class SharesRow(Row):
    """The grants that fund part of a hold, as chosen by its RESERVE.

    Attributes:
        hold: The hold's id.
        whole: The hold's maximum when the shares were last set or raised.
        shares: 1 to 4 shares in payment order. Each is a grant id (16 bytes), the u128 amount
            reserved and the u128 amount paid.
    """

    TABLE = Table.SHARES
    LAYOUT = Layout(
        232,
        hold=id_at(0),
        whole=u128_at(16),
        share_count=u16_at(32),
        shares=items_at(40, limits.MAX_SHARES, Share),
    )

    hold: HoldId
    whole: Amount
    shares: tuple[Share, ...]

    @property
    def share_count(self) -> int:
        """The number of shares."""
        return len(self.shares)


@dataclass(frozen=True, slots=True)
class ListRow(Row):
    """An immutable set of ids that grants can refer to. Rows vary in length.

    Attributes:
        list_id: The list's id.
        owner: The principal that created the list.
        ids: 1 to 256 ids in ascending order, stored after the other fields.
    """

    TABLE = Table.LIST
    LAYOUT = Layout(40, list_id=id_at(0), owner=id_at(16), id_count=u16_at(32))  # the ids follow

    list_id: ListId
    owner: PrincipalId
    ids: tuple[bytes, ...]

    @property
    def id_count(self) -> int:
        """The number of ids in the list."""
        return len(self.ids)

    def encode(self) -> bytes:
        return self.LAYOUT.write(self) + b"".join(self.ids)

    @classmethod
    def split(cls, rows: bytes) -> list[bytes]:
        """Splits concatenated list rows, using each row's id count."""
        found, count = [], cls.LAYOUT.slice_of("id_count")
        while rows:
            ids = int.from_bytes(rows[count], "little")
            size = cls.LAYOUT.size + limits.ID_BYTES * ids
            if len(rows) < size:
                raise RowError("the state row of a grant's allowlist is truncated")
            found.append(rows[:size])
            rows = rows[size:]
        return found

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes a list row, raising `RowError` if it is invalid or not canonical."""
        head = cls.LAYOUT.size
        count = (len(data) - head) // limits.ID_BYTES
        if len(data) != head + limits.ID_BYTES * count or not 1 <= count <= limits.MAX_LIST_IDS:
            raise RowError(
                f"invalid length of the state row of a grant's allowlist: {len(data)} bytes"
            )
        row = cls._read(data)
        if row.encode() != data or list(row.ids) != sorted(set(row.ids)):
            raise RowError(
                "invalid state row of a grant's allowlist: wrong count, order or reserved bytes"
            )
        return row

    @classmethod
    def _read(cls, data: bytes) -> Self:
        head, size = cls.LAYOUT.size, limits.ID_BYTES
        list_id, owner, _ = cls.LAYOUT.unpack(data[:head])
        ids = tuple(data[at : at + size] for at in range(head, len(data), size))
        return cls(ListId(list_id), PrincipalId(owner), ids)


@dataclass(frozen=True, slots=True)
class RelationRow(Row):
    """A registrar's declaration that two principals are related.

    Attributes:
        registrar: The principal that declared the relation.
        first: The principal with the lower id.
        second: The principal with the higher id.
        stated_at_ns: The timestamp of the RELATION.
    """

    TABLE = Table.RELATION
    KEY_FIELDS = 3
    LAYOUT = Layout(
        56,
        registrar=id_at(0),
        first=id_at(16),
        second=id_at(32),
        stated_at_ns=u64_at(48),
    )

    registrar: PrincipalId
    first: PrincipalId
    second: PrincipalId
    stated_at_ns: TimestampNs

    @property
    def key(self) -> tuple[PrincipalId, PrincipalId, PrincipalId]:
        """The row's primary key: the registrar and the two principals."""
        return self.registrar, self.first, self.second
