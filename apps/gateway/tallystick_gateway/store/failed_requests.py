"""The requests that were refused or have failed, for a bounded time and number. It all blocks."""

from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, fields

from sqlalchemy import ColumnElement, Connection, select

from tallystick_gateway import limits
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import FAILED_REQUESTS


@dataclass(frozen=True, slots=True)
class FailedRequest:
    """`id` is the hold's, if there was one. `account` and `tag` identify the API key, and
    `provider` is an account. All are hexadecimal, or empty if unknown.
    """

    id: str
    time_ns: int
    account: str
    tag: str
    model: str
    provider: str
    status: int
    code: str
    message: str


def add(database: Database, failures: Sequence[FailedRequest]) -> None:
    """Stores failures, and deletes the oldest beyond the limits."""
    rows = [asdict(x) | {"expires_at": database.now_s() + limits.FAILURE_LIFE_S} for x in failures]
    with database.connect() as connection:
        connection.execute(database.insert(FAILED_REQUESTS).on_conflict_do_nothing(), rows)
    for account in {each.account for each in failures}:
        with database.connect() as connection:
            _keep_newest(connection, limits.MAX_FAILURES_EACH, FAILED_REQUESTS.c.account == account)
    with database.connect() as connection:
        _keep_newest(connection, limits.MAX_FAILURES)


def _keep_newest(connection: Connection, count: int, *conditions: ColumnElement[bool]) -> None:
    time_ns = FAILED_REQUESTS.c.time_ns
    query = select(time_ns).where(*conditions).order_by(time_ns.desc()).offset(count).limit(1)
    if (last_ns := connection.scalar(query)) is not None:
        connection.execute(FAILED_REQUESTS.delete().where(*conditions, time_ns <= last_ns))


def find(
    database: Database, limit: int, before_ns: int | None, **allowed: Collection[str]
) -> list[FailedRequest]:
    """Returns the newest failures whose fields have one of the allowed values."""
    columns = FAILED_REQUESTS.c
    query = select(*(columns[each.name] for each in fields(FailedRequest))).where(
        columns.expires_at > database.now_s(),
        *(columns[name].in_(values) for name, values in allowed.items()),
        *([] if before_ns is None else [columns.time_ns < before_ns]),
    )
    with database.connect() as connection:
        rows = connection.execute(query.order_by(columns.time_ns.desc()).limit(limit))
        return [FailedRequest(*each) for each in rows]
