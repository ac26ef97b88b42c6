"""Which member each person of an identity provider is. All of it blocks."""

from dataclasses import asdict, dataclass, fields
from typing import Any, Final

from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.schema import PEOPLE, RESTORE_CHECKS

_DEFAULT_PAUSE: Final = "default pause"


@dataclass(frozen=True, slots=True)
class Binding:
    """Binds a person to a member of one team. It outlives the member's removal.

    Attributes:
        account: The team's account.
        person_id: A hash of the issuer and the person's subject.
        member_id: The member.
        issuer: Empty if the person last logged in under release 0.5.0.
        logged_in_at: When the person last logged in to this team.
    """

    account: str
    person_id: str
    member_id: str
    issuer: str
    logged_in_at: int


def bindings(database: Database, **equal: Any) -> list[Binding]:  # noqa: ANN401 - columns
    names = [each.name for each in fields(Binding)]
    return [Binding(*(row[name] for name in names)) for row in database.rows(PEOPLE, **equal)]


def last_login(database: Database, member_id: str) -> int:
    """Returns the time of a member's last single sign-on, or 0 if it has had none."""
    return max((each.logged_in_at for each in bindings(database, member_id=member_id)), default=0)


def begin_default_pause(database: Database) -> None:
    """Stores the present time for `default_pause_since`, unless a time is stored."""
    with database.change(is_quiet=True) as change:
        if database.row(RESTORE_CHECKS, subject=_DEFAULT_PAUSE) is None:
            row = {"subject": _DEFAULT_PAUSE, "epoch": database.now_s()}
            database.put(change, RESTORE_CHECKS, [row])


def default_pause_since(database: Database) -> int:
    """Returns when a gateway first ran with the default of `pause_after_days`, or else now."""
    row = database.row(RESTORE_CHECKS, subject=_DEFAULT_PAUSE)
    return int(row["epoch"]) if row else database.now_s()


def save(change: WriteTransaction, binding: Binding) -> None:
    change.database.put(change, PEOPLE, [asdict(binding)])


def unbind(change: WriteTransaction, member_id: str) -> None:
    change.connection.execute(PEOPLE.delete().where(PEOPLE.c.member_id == member_id))
