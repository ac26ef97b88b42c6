"""The console's one-time login links and its sessions.

Both are random secrets of which only the SHA-256 is stored. A session's cookie is opaque, so it
reveals no API key. All methods block, and can raise `DatabaseUnavailable`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from sqlalchemy import ColumnElement

from tallystick.environment import MACHINE
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.api_keys import hash_of
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import API_KEYS, LOGINS
from tallystick_gateway.store.sent_forms import SentForms

CONSOLE_PATH: Final = "/console"
LINK_LIFE_S: Final = 15 * 60
IDLE_LIFE_S: Final = 2 * 3_600
SESSION_LIFE_S: Final = 12 * 3_600
MAX_SESSIONS_EACH: Final = 100  # of one key or role; a new one ends the oldest
_RENEW_EVERY_S: Final = 60  # so that most requests only read


class Role(StrEnum):
    CUSTOMER = "customer"
    SELLER = "seller"
    PROVIDER = "provider"
    OPERATOR = "operator"
    AUDITOR = "auditor"


@dataclass(frozen=True, slots=True)
class Login:
    """Who is logged in. `subject` is the hash of a customer's API key, or a provider's account.
    `person` is who the audit log names. `is_lead` lets this login manage its key's team.
    `person_id` identifies the person of a single sign-on.
    """

    role: Role
    subject: str = ""
    person: str = ""
    is_lead: bool = False
    person_id: str = ""


class Logins:
    def __init__(self, database: Database) -> None:
        self.forms = SentForms(database)
        self._database = database

    def create_link(self, origin: str, login: Login, life_s: int = LINK_LIFE_S) -> str:
        """Returns a URL that logs in once. Its secret is in the fragment, which browsers do not
        send, so that neither logs nor link previews get it.
        """
        return f"{origin}{CONSOLE_PATH}/link#{self._insert(login, life_s, is_link=True)}"

    def redeem_link(self, secret: str) -> Login | None:
        """Deletes a link and returns its login; None if it is unknown, used or expired."""
        if (row := self._find(secret, is_link=True)) is None:
            return None
        is_first = self._delete(LOGINS.c.hash == row["hash"]) == 1
        return _login_of(row) if is_first else None

    def start(self, login: Login) -> str:
        """Starts a session, and returns the secret for its cookie."""
        own = self._database.rows(
            LOGINS, role=login.role.value, subject=login.subject, is_link=False
        )
        own.sort(key=lambda row: -row["expires_at"])
        is_surplus = LOGINS.c.hash.in_([row["hash"] for row in own[MAX_SESSIONS_EACH - 1 :]])
        self._delete(is_surplus | (LOGINS.c.expires_at < self._database.now_s()))
        return self._insert(login, IDLE_LIFE_S, is_link=False)

    def resume(self, secret: str) -> Login | None:
        """Returns a session's login and extends its idle timeout; None if it has ended."""
        if (row := self._find(secret, is_link=False)) is None:
            return None
        until = min(self._database.now_s() + IDLE_LIFE_S, row["created_at"] + SESSION_LIFE_S)
        if until >= row["expires_at"] + _RENEW_EVERY_S:
            with self._database.change(is_quiet=True) as change:
                unless_ended = self._database.rows(LOGINS, hash=row["hash"])
                self._database.put(change, LOGINS, unless_ended, expires_at=until)
        return _login_of(row)

    def move(self, secret: str, subject: str) -> None:
        """Keeps one session alive whose API key was rotated."""
        with self._database.change(is_quiet=True) as change:
            rows = self._database.rows(LOGINS, hash=hash_of(secret))
            self._database.put(change, LOGINS, rows, subject=subject)

    def end(self, secret: str) -> None:
        self._delete(LOGINS.c.hash == hash_of(secret))

    def end_all(self, login: Login, until: int = 2**63 - 1) -> int:
        """Deletes a login's sessions and unused links, and returns their number. Without a
        `person`, it deletes everybody's. It spares those that were created after `until`.
        """
        where = [LOGINS.c.role == login.role, LOGINS.c.subject == login.subject]
        names = login.person, login.person.lower()  # single sign-on stores addresses in lower case
        if login.person:
            has_name = LOGINS.c.person.startswith(f"{login.person} (", autoescape=True)
            where.append(LOGINS.c.person.in_(names) | has_name)  # see `Person.title`
        with self._database.change(is_quiet=True) as change:
            if count := self._delete(*where, LOGINS.c.created_at <= until):
                _record(change, "logins.ended", login, count=count)
        return count

    def end_unless(self, person_id: str, is_allowed: Callable[[Login], bool]) -> None:
        """Ends those of a person's sessions that are no longer allowed."""
        with self._database.change(is_quiet=True) as change:
            for row in self._database.rows(LOGINS, person_id=person_id):
                if not is_allowed(login := _login_of(row)):
                    self._delete(LOGINS.c.hash == row["hash"])
                    _record(change, "logins.ended", login, count=1)

    def _delete(self, *where: ColumnElement[bool]) -> int:
        with self._database.change(is_quiet=True) as change:  # or a renewal could undo it
            return change.connection.execute(LOGINS.delete().where(*where)).rowcount

    def _find(self, secret: str, *, is_link: bool) -> Row | None:
        rows = self._database.rows(LOGINS, hash=hash_of(secret), is_link=is_link)
        return next((row for row in rows if row["expires_at"] > self._database.now_s()), None)

    def _insert(self, login: Login, life_s: int, *, is_link: bool) -> str:
        secret, now = MACHINE.random_bytes(32).hex(), self._database.now_s()
        row = {"hash": hash_of(secret), "role": login.role.value, "subject": login.subject}
        row |= {"person": login.person, "person_id": login.person_id}
        values = {"created_at": now, "expires_at": now + life_s, "is_lead": login.is_lead}
        with self._database.change(is_quiet=True) as change:
            self._database.put(change, LOGINS, [row], is_link=is_link, **values)
            if is_link:
                _record(change, "link.created", login, expires_at=now + life_s)
            elif login.person or login.role is not Role.CUSTOMER:
                _record(change, "login.started", login)
        return secret


def _login_of(row: Row) -> Login:
    return Login(
        Role(row["role"]), row["subject"], row["person"], bool(row["is_lead"]), row["person_id"]
    )


def _record(change: WriteTransaction, action: str, login: Login, **details: int) -> None:
    whose: dict[str, object] = {"of": login.subject}
    for key in change.database.rows(API_KEYS, hash=login.subject):
        whose = {"of": key["name"], "account": key["account"]}
        whose["is_lead"] = login.is_lead or bool(key["is_lead"])
    audit_log.record(change, action, login.role, **whose, person=login.person, **details)
