"""The forms that were sent to the console, so that no replica lets one take effect twice.

A form is known only by a hash. Like a session, it is short-lived and in no backup, so it is a row
of the same table, under a key that no secret's hash can equal. All methods block.
"""

from typing import Final

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import LOGINS

FORM_LIFE_S: Final = 86_400  # from when it was shown; longer than any session
_ROLE: Final = "form"


class SentForms:
    """Each form has an *outcome*: where the console sends whoever repeats it."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def claim(self, digest: str, outcome: str) -> str | None:
        """Stores a new form. For one that was sent before, it returns the stored outcome."""
        with self._database.change(is_quiet=True):
            if row := self._database.row(LOGINS, hash=_key(digest)):
                return str(row["person"])
            self.save(digest, outcome)
        return None

    def save(self, digest: str, outcome: str) -> None:
        now_s = self._database.now_s()
        row = {"hash": _key(digest), "role": _ROLE, "subject": "", "person": outcome}
        unused = {"is_link": False, "is_lead": False, "person_id": ""}
        life = {"created_at": now_s, "expires_at": now_s + 2 * FORM_LIFE_S}  # clocks can differ
        with self._database.change(is_quiet=True) as change:
            self._database.put(change, LOGINS, [row], **unused, **life)

    def release(self, digest: str) -> None:
        """Lets a form be sent again."""
        with self._database.change(is_quiet=True) as change:
            change.connection.execute(LOGINS.delete().where(LOGINS.c.hash == _key(digest)))


def _key(digest: str) -> str:
    return f"{_ROLE} {digest}"
