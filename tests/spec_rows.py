"""A Python reference implementation of the kernel's row queries, over any set of rows.

The rows may come from the specification or a kernel. This module follows `READERS` by field name,
while the kernel uses offsets generated from it. The two therefore check each other, and fake nodes
respond like real ones.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import LimitTarget, PrincipalType
from tallystick_ledger.state_rows import ROW_TYPES, AccountFlags, LimitRow, Row, Table
from tallystick_ledger.state_rows.read_permissions import READERS, Readers

# The table that each field refers to, for paths that continue past the field.
_NAMED: Final = {
    "payer_account": Table.ACCOUNT,
    "payee_account": Table.ACCOUNT,
    "pool_account": Table.ACCOUNT,
    "account": Table.ACCOUNT,
    "hold": Table.HOLD,
    "card": Table.CARD,
    "unit": Table.UNIT,
}
LISTS: Final = {
    (Table.ACCOUNT, Table.UNIT),
    (Table.HOLD, Table.ACCOUNT),
    *(
        (table, Table.PRINCIPAL)
        for table in (
            Table.KEY,
            Table.ACCOUNT,
            Table.QUOTE,
            Table.DISPUTE,
            Table.MANDATE,
            Table.GRANT,
            Table.LIMIT,
            Table.LIST,
            Table.RELATION,
            Table.CLAIM,
            Table.EXCHANGE,
        )
    ),
}
"""The supported listings, as (listed table, table of the id to list by)."""


class SpecRows:
    """The part of `Kernel` that reads rows."""

    def __init__(self, all_rows: Callable[[], Iterable[Row]]) -> None:
        """Reloads the rows from `all_rows` whenever the ledger row changes."""
        self._all_rows = all_rows
        self._found: dict[Table, dict[bytes, Row]] = {}
        self._ledger: Row | None = None

    def row(self, table: int, key: bytes) -> bytes | None:
        found = self._rows(Table(table)).get(key)
        return None if found is None else found.encode()

    def rows(
        self, table: int, keys: bytes, reader: bytes | None = None, *, in_part: bool = False
    ) -> bytes:
        row_type, found = ROW_TYPES[Table(table)], self._rows(Table(table))
        size = row_type.key_size()
        parts = [found.get(keys[start : start + size]) for start in range(0, len(keys), size)]
        absent = bytes(row_type.LAYOUT.size)
        return b"".join(
            absent if row is None else self._seen(row, reader, in_part) or absent for row in parts
        )

    def unit_id(self, symbol: bytes) -> bytes | None:
        units, text = self._rows(Table.UNIT).values(), symbol.rstrip(b"\0").decode()
        return next((row.unit for row in units if row.symbol == text), None)

    def units(self, limit: int) -> bytes:
        units = sorted(self._rows(Table.UNIT).values(), key=lambda row: row.symbol)
        return b"".join(row.unit for row in units[:limit])

    def supply(self, unit: bytes) -> bytes | None:
        accounts = self._rows(Table.ACCOUNT)
        if unit not in self._rows(Table.UNIT):
            return None
        uncounted = AccountFlags.CLOSED | AccountFlags.DEFERRED
        own = (x for x in accounts.values() if x.unit == unit and not x.flags & uncounted)
        totals = accounts[unit].debits_posted, accounts[unit].credits_posted
        credit = sum(x.credit_limit for x in own).to_bytes(32, "little")
        return (
            b"".join(x.to_bytes(16, "little") for x in totals)
            + credit
            + bytes([unit in self._rows(Table.DEFERRED_UNIT)])
        )

    def operators(self) -> bytes:
        rows = self._rows(Table.PRINCIPAL).values()
        return b"".join(x.principal for x in rows if x.principal_type is PrincipalType.OPERATOR)

    def nodes(self) -> bytes:
        return b"".join(row.encode() for row in self._rows(Table.NODE).values())

    def page(
        self,
        table: int,
        of: int,
        id: bytes,  # noqa: A002 - as the kernel calls it
        after: bytes,
        limit: int,
        reader: bytes | None = None,
        *,
        in_part: bool = False,
    ) -> tuple[bytes, bytes]:
        if (table, of) not in LISTS:
            raise ValueError("no such list")
        is_own, owner = of != Table.UNIT, id
        if of == Table.ACCOUNT:
            owner = getattr(self._rows(Table.ACCOUNT).get(id), "owner", b"")
        if is_own and reader not in (None, owner):
            return b"", b""
        rows = self._rows(Table(table))
        unit = self._rows(Table.UNIT).get(id) if of == Table.UNIT else None
        # A reader that is not the issuer lists only its own accounts in the unit.
        is_others = of == Table.UNIT and reader not in (None, getattr(unit, "issuer", None))
        whose = (Table.PRINCIPAL, reader or b"") if is_others else (Table(of), id)
        own = [key for key, row in rows.items() if self._belongs(row, *whose)]
        own.sort(key=lambda key: rows[key].key_bytes())
        page = [key for key in own if not after or _order(key) > _order(after)][:limit]
        seen = (
            self._seen(rows[key], None if is_own else reader, in_part)
            for key in page
            if not is_others or self._belongs(rows[key], Table.UNIT, id)
        )
        return b"".join(seen), page[-1] if len(page) == limit else b""

    def _rows(self, table: Table) -> dict[bytes, Row]:
        """Returns a table's rows by their encoded key."""
        ledger = next(iter(self._all_rows()))
        if self._ledger != ledger:
            self._ledger, self._found = ledger, {}
        if table not in self._found:
            size = ROW_TYPES[table].key_size()
            own = (row for row in self._all_rows() if row.TABLE is table)
            self._found[table] = {row.encode()[:size]: row for row in own}
        return self._found[table]

    def _belongs(self, row: Row, of: Table, owner: bytes) -> bool:
        if isinstance(row, LimitRow):
            return owner == self._limited(row)
        if of is Table.ACCOUNT:
            return row.is_open and owner in (row.payer_account, row.payee_account)
        if of is Table.UNIT:
            return bool(getattr(row, "unit") == owner)  # noqa: B009 - not of every row
        return owner in self._ends(row, READERS[row.TABLE].parties)

    def _limited(self, limit: LimitRow) -> bytes:
        """Returns the principal whose spending a limit restricts."""
        if limit.target is LimitTarget.KEY:
            return self._rows(Table.KEY)[limit.subject].principal
        first = limit.subject[:ID_BYTES]
        is_own = limit.target is LimitTarget.PRINCIPAL
        return first if is_own else self._rows(Table.ACCOUNT)[first].owner

    def _seen(self, row: Row, reader: bytes | None, in_part: bool) -> bytes:
        """Returns the row's bytes that are visible to a reader."""
        readers = READERS.get(row.TABLE, Readers())
        everybody = (readers.everybody,) if readers.everybody else ()
        content = row.encode()
        if reader is None or any(any(_bytes(end)) for end in self._ends(row, everybody)):
            return content
        if any(reader) and reader in self._ends(row, readers.parties):
            return content
        if in_part and any(reader) and reader in self._ends(row, readers.partly):
            hidden = [row.LAYOUT.slice_of(name) for name in readers.hidden]
            blank = bytes(hidden[-1].stop - hidden[0].start)
            return content[: hidden[0].start] + blank + content[hidden[-1].stop :]
        return b""

    def _ends(self, row: Row, paths: tuple[str, ...]) -> list[Any]:
        return [end for path in paths for end in self._end(row, path)]

    def _end(self, row: Row, path: str) -> Iterator[Any]:
        """Yields the value at the end of a field path, if all rows on the path exist."""
        name, _, rest = path.partition(".")
        value = getattr(row, name)
        if not rest:
            yield value
        elif value in self._rows(_NAMED[name]):
            yield from self._end(self._rows(_NAMED[name])[value], rest)


def _bytes(value: bytes | int) -> bytes:
    return value if isinstance(value, bytes) else value.to_bytes(8, "little")


def _order(key: bytes) -> bytes:
    """Returns a sort key under which 8-byte keys compare as numbers."""
    return key[::-1] if len(key) == 8 else key
