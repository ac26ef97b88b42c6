"""Which member each person of an identity provider is. All of it blocks."""

from dataclasses import asdict, dataclass, fields
from typing import Any

from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.schema import PEOPLE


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


def save(change: WriteTransaction, binding: Binding) -> None:
    change.database.put(change, PEOPLE, [asdict(binding)])


def unbind(change: WriteTransaction, member_id: str) -> None:
    change.connection.execute(PEOPLE.delete().where(PEOPLE.c.member_id == member_id))
