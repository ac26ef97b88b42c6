"""Rows of subsidies: grants, the shares that they pay of holds, lists of ids, relations.

The money of a grant stands in the account with the grant's id; its row says whom and what it is
for. Rows of table 24 are as long as their lists, all others of one length.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from tallystick_ledger import limits
from tallystick_ledger.encoding.layout import (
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
    """The status of a grant. One that is not open pays only what holds pin."""

    OPEN = 1
    EXPIRED = 2
    CLAWED_BACK = 3


@dataclass(frozen=True, slots=True)
class GrantRow(Row):
    """A sponsor's money for a principal. Its account has what is left.

    Attributes:
        grant: Its id, and that of its account.
        pool_account: The account that the money came from and returns to.
        grantee: The principal whose holds it pays for.
        providers: LIST of principals; zero for any. So the next two, of NAMEs.
        models: LIST of models.
        regions: LIST of regions.
        registrar: The registrar whose relations count; zero for none.
        exclusivity: Zero for none.
        amount: What was set aside.
        cap: What it pays of one charge at most; 0 for no cap.
        expires_at_ns: The time at which the rest returns.
        created_at_ns: Timestamp of its GRANT: the last criterion in the order in which grants pay.
        ended_at_ns: When it expired or was clawed back; 0 while open.
        settled_at_ns: When it had ended and no hold used any of it; 0 before.
        ratio: Share of each charge, in parts per million.
        priority: Lower pays first.
        status: Its status.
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
        """Whether it has not ended, as far as its status says."""
        return self.status is GrantStatus.OPEN

    @property
    def burn_order(self) -> tuple[int, int, int]:
        """Grants pay in this order; no two are alike, since no two records have one timestamp."""
        return self.priority, self.expires_at_ns, self.created_at_ns

    def is_live(self, timestamp_ns: int) -> bool:
        """Whether new holds can pin some of it."""
        return self.is_open and timestamp_ns < self.expires_at_ns


@dataclass(frozen=True, slots=True)
class Share(Packed):
    """What a grant pays of a hold.

    Attributes:
        grant: The grant.
        maximum: What it pins in all, at least 1.
        paid: What of it was captured.
    """

    LAYOUT = Layout(48, grant=id_at(0), maximum=u128_at(16), paid=u128_at(32))

    grant: GrantId
    maximum: Amount
    paid: Amount = Amount(0)  # noqa: RUF009 - a number

    @property
    def rest(self) -> int:
        """What it still pins while the hold is open."""
        return self.maximum - self.paid


@dataclass(frozen=True, slots=True)
class SharesRow(Row):
    """The grants that pay a part of a hold, fixed by its RESERVE.

    Attributes:
        hold: The hold.
        whole: Its maximum at that time, of which the shares are parts.
        shares: 1 to 4, in the order in which grants pay. Each is a grant (16 bytes), the u128
            maximum of what it pins, and the u128 amount that it has paid.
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
        """How many there are."""
        return len(self.shares)


@dataclass(frozen=True, slots=True)
class ListRow(Row):
    """An immutable set of ids.

    Attributes:
        list_id: Its id.
        owner: The principal that made it.
        ids: 1 to 256, ascending. They follow the other fields: only lists differ in length.
    """

    TABLE = Table.LIST
    LAYOUT = Layout(40, list_id=id_at(0), owner=id_at(16), id_count=u16_at(32))  # the ids follow

    list_id: ListId
    owner: PrincipalId
    ids: tuple[bytes, ...]

    @property
    def id_count(self) -> int:
        """How many there are."""
        return len(self.ids)

    def encode(self) -> bytes:
        """See `Row.encode`."""
        return self.LAYOUT.write(self) + b"".join(self.ids)

    @classmethod
    def split(cls, rows: bytes) -> list[bytes]:
        """See `Row.split`."""
        found, count = [], cls.LAYOUT.slice_of("id_count")
        while rows:
            ids = int.from_bytes(rows[count], "little")
            size = cls.LAYOUT.size + limits.ID_BYTES * ids
            if len(rows) < size:
                raise RowError("a list row is cut off")
            found.append(rows[:size])
            rows = rows[size:]
        return found

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """See `Row.decode`."""
        head = cls.LAYOUT.size
        count = (len(data) - head) // limits.ID_BYTES
        if len(data) != head + limits.ID_BYTES * count or not 1 <= count <= limits.MAX_LIST_IDS:
            raise RowError(f"a list row of {len(data)} bytes")
        row = cls._read(data)
        if row.encode() != data or list(row.ids) != sorted(set(row.ids)):
            raise RowError("no list: count, order or reserved bytes are wrong")
        return row

    @classmethod
    def _read(cls, data: bytes) -> Self:
        head, size = cls.LAYOUT.size, limits.ID_BYTES
        list_id, owner, _ = cls.LAYOUT.unpack(data[:head])
        ids = tuple(data[at : at + size] for at in range(head, len(data), size))
        return cls(ListId(list_id), PrincipalId(owner), ids)


@dataclass(frozen=True, slots=True)
class RelationRow(Row):
    """A registrar's statement that two principals are related.

    Attributes:
        registrar: The registrar that states it.
        first: A principal.
        second: Another one, with a higher id.
        stated_at_ns: Timestamp of its RELATION.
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
        """Registrar and both principals."""
        return self.registrar, self.first, self.second
