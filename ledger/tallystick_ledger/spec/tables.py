"""In-memory tables with secondary indexes, schedules and an undo journal.

A table maps keys to frozen rows. `put` and `remove` maintain two indexes derived from the rows,
also during a rollback:

- `member_of(row)` assigns each row to at most one group, such as the principal whose quota it uses.
- `alias_of(row)` gives each row at most one secondary key, such as a symbol.

A `Schedule` orders a table's rows by due time.

All tables of a state share one `Journal`. Within a transaction, each change records how to undo it.
Transactions do not nest, since ATOMIC applies to a whole envelope.
"""

from collections.abc import Callable, Hashable, Iterator
from heapq import heappop, heappush
from typing import Generic, TypeVar

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.limits import MAX_PRUNED_ROWS

Key = TypeVar("Key", bound=Hashable)
Row = TypeVar("Row")


class TransactionError(LedgerError):
    """A transaction was nested, or ended without having been started."""


class DuplicateRowError(LedgerError):
    """Two rows have the same secondary key, which indicates a missing check in a rule."""


class Journal:
    """An undo log that rolls back table changes when an ATOMIC envelope fails."""

    def __init__(self) -> None:
        self._steps: list[Callable[[], None]] | None = None

    def begin(self) -> None:
        """Starts a transaction. Transactions cannot be nested.

        Raises:
            TransactionError: A transaction is already open.
        """
        if self._steps is not None:
            raise TransactionError("cannot begin a transaction: one is already open")
        self._steps = []

    def commit(self) -> None:
        """Ends the transaction and keeps its changes.

        Raises:
            TransactionError: No transaction is open.
        """
        self._end()

    def rollback(self) -> None:
        """Ends the transaction and undoes its changes in reverse order.

        Raises:
            TransactionError: No transaction is open.
        """
        for undo in reversed(self._end()):
            undo()

    def note(self, undo: Callable[[], None]) -> None:
        """Records an undo step if a transaction is open."""
        if self._steps is not None:
            self._steps.append(undo)

    def _end(self) -> list[Callable[[], None]]:
        if self._steps is None:
            raise TransactionError("no transaction is open")
        steps, self._steps = self._steps, None
        return steps


class Table(Generic[Key, Row]):
    """A journaled map of rows, with a group index and a unique secondary index."""

    def __init__(
        self,
        journal: Journal,
        *,
        member_of: Callable[[Row], Hashable | None] = lambda _: None,
        alias_of: Callable[[Row], Hashable | None] = lambda _: None,
    ) -> None:
        self._journal = journal
        self._rows: dict[Key, Row] = {}
        self._member_of = member_of
        self._alias_of = alias_of
        self._groups: dict[Hashable, dict[Key, None]] = {}
        self._aliases: dict[Hashable, Key] = {}
        self.schedules: list[Schedule[Key, Row]] = []

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, key: Key) -> bool:
        return key in self._rows

    def __getitem__(self, key: Key) -> Row:
        return self._rows[key]

    def __iter__(self) -> Iterator[Row]:
        """Iterates over the rows in insertion order."""
        return iter(self._rows.values())

    def get(self, key: Key) -> Row | None:
        return self._rows.get(key)

    def find(self, alias: Hashable) -> Row | None:
        """Returns the row with the given secondary key, or None."""
        key = self._aliases.get(alias)
        return None if key is None else self._rows[key]

    def members(self, group: Hashable) -> list[Row]:
        return [self._rows[key] for key in self._groups.get(group, ())]

    def count(self, group: Hashable) -> int:
        return len(self._groups.get(group, ()))

    def put(self, key: Key, row: Row) -> None:
        """Inserts or replaces a row and updates the indexes.

        Raises:
            DuplicateRowError: Another row has the same secondary key.
        """
        old = self._rows.get(key)
        if old is not None:
            self._unlink(key, old)
            self._journal.note(lambda: self.put(key, old))
        else:
            self._journal.note(lambda: self.remove(key))
        self._rows[key] = row
        self._link(key, row)

    def remove(self, key: Key) -> None:
        old = self._rows.pop(key)
        self._unlink(key, old)
        self._journal.note(lambda: self.put(key, old))

    def _link(self, key: Key, row: Row) -> None:
        group = self._member_of(row)
        if group is not None:
            self._groups.setdefault(group, {})[key] = None
        alias = self._alias_of(row)
        if alias is not None:
            if alias in self._aliases:
                raise DuplicateRowError(f"duplicate secondary key: {alias!r}")
            self._aliases[alias] = key
        for schedule in self.schedules:
            schedule.enter(key, row)

    def _unlink(self, key: Key, row: Row) -> None:
        group = self._member_of(row)
        if group is not None:
            del self._groups[group][key]
            if not self._groups[group]:
                del self._groups[group]
        alias = self._alias_of(row)
        if alias is not None:
            del self._aliases[alias]


class Schedule(Generic[Key, Row]):
    """A priority queue of a table's rows, ordered by a timestamp derived from each row.

    Ties are broken by key. Outdated heap entries are skipped lazily.
    """

    def __init__(
        self,
        table: Table[Key, Row],
        moment_of: Callable[[Row], int | None],
        then_by: Callable[[Row], int] = lambda _: 0,
    ) -> None:
        """Attaches the schedule to an empty table, omitting rows whose `moment_of` is None."""
        self._table = table
        self._moment_of = moment_of
        self._then_by = then_by
        self._entries: list[tuple[int, int, Key]] = []
        table.schedules.append(self)

    def enter(self, key: Key, row: Row) -> None:
        moment = self._moment_of(row)
        if moment is not None:
            heappush(self._entries, (moment, self._then_by(row), key))

    def first(self) -> Row | None:
        """Returns the earliest scheduled row, discarding stale entries, or None."""
        while self._entries:
            moment, _, key = self._entries[0]
            row = self._table.get(key)
            if row is not None and self._moment_of(row) == moment:
                return row
            heappop(self._entries)
        return None

    def due(self, before: int) -> Iterator[Row]:
        """Yields up to `MAX_PRUNED_ROWS` rows scheduled earlier than `before`.

        The caller must remove or reschedule each row before requesting the next.
        """
        for _ in range(MAX_PRUNED_ROWS):
            row = self.first()
            if row is None or self._entries[0][0] >= before:
                return
            yield row

    def prune(self, before: int) -> None:
        """Deletes up to `MAX_PRUNED_ROWS` rows scheduled earlier than `before`."""
        for _ in self.due(before):
            self._table.remove(self._entries[0][2])
