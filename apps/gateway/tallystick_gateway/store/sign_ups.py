"""Whether strangers may sign up, their invitations, and the redemption codes that they have used.
Only hashes are stored. All of it blocks.
"""

from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import NotFound, Rejected
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.api_keys import hash_of
from tallystick_gateway.store.database import Database, Row
from tallystick_gateway.store.schema import SIGN_UP_KINDS, SIGN_UPS

PREFIX: Final = "invite-"
INVITATIONS: Final = "invitations"
CODES: Final = "codes"


@dataclass(frozen=True, slots=True)
class SignUp:
    """An invitation, or a redemption code with which somebody has tried to sign up.

    Attributes:
        id: The start of its hash.
        kind: `INVITATIONS` or `CODES`.
        note: For the seller.
        created_at_ns: Also the cursor of `invitations`.
        expires_at: 0 for a code, whose batch has the expiry.
        is_revoked: Whether the seller has withdrawn the invitation.
        account: The customer that it has made.
        attempt: The hash of the nonce of the form that did so.
        held_until: Until then it belongs to one request, or once it is used, to `attempt`.
    """

    id: str
    kind: str
    note: str = ""
    created_at_ns: int = 0
    expires_at: int = 0
    is_revoked: bool = False
    account: str = ""
    attempt: str = ""
    held_until: int = 0

    def status(self, now_s: int) -> str:
        if self.account or self.is_revoked:
            return "used" if self.account else "revoked"
        return "expired" if 0 < self.expires_at <= now_s else "open"


def allowed(database: Database) -> list[str]:
    """Returns the kinds with which a stranger may sign up."""
    stored = {row["kind"] for row in database.rows(SIGN_UP_KINDS)}
    return [kind for kind in (INVITATIONS, CODES) if kind in stored]


def allow(database: Database, kinds: list[str]) -> None:
    with database.change() as change:
        change.connection.execute(SIGN_UP_KINDS.delete())
        database.put(change, SIGN_UP_KINDS, [{"kind": kind} for kind in {*kinds}])
        audit_log.record(change, "sign_up.changed", "sign-up", allowed=kinds)


def id_of(secret: str) -> str:
    return hash_of(secret)[:32]


def invite(database: Database, note: str, days: int) -> tuple[SignUp, str]:
    """Returns a new invitation with its secret."""
    most = limits.MAX_SIGN_UP_DAYS
    if not 1 <= days <= most:
        raise Rejected("An invitation is valid for 1 to %(most)s days.", "days", most=most)
    secret, expires_at = PREFIX + MACHINE.random_bytes(16).hex(), database.now_s() + days * 86_400
    new = SignUp(id_of(secret), INVITATIONS, note, database.now_ns(), expires_at)
    return save(database, new, "invited", note=note, expires_at=expires_at), secret


def revoke(database: Database, invitation: str) -> SignUp:
    with database.change(is_quiet=True):
        found = find(database, invitation) if invitation.isalnum() else None
        if not found or found.kind != INVITATIONS or found.account or found.is_revoked:
            raise NotFound(f"Invitation {invitation[:40]!r} not found, or already used or revoked.")
        return save(database, found, "revoked", is_revoked=True)


def find(database: Database, sign_up: str) -> SignUp | None:
    return next(map(_sign_up_of, database.rows(SIGN_UPS, id=sign_up)), None)


def invitations(database: Database, size: int, before: int = 0) -> list[SignUp]:
    """Returns invitations, newest first."""
    time = SIGN_UPS.c.created_at_ns
    is_older = time < (before or 2**63 - 1)
    rows = database.rows(SIGN_UPS, is_older, order=[time.desc()], limit=size, kind=INVITATIONS)
    return [*map(_sign_up_of, rows)]


def save(
    database: Database,
    old: SignUp,
    action: str = "",
    **values: Any,  # noqa: ANN401 - fields of `SignUp`
) -> SignUp:
    """Stores a sign-up with these changes. An `action` goes into the audit log."""
    new = replace(old, **values)
    with database.change(is_quiet=True) as change:
        database.put(change, SIGN_UPS, [asdict(new)])
        if action:
            details = {x: values[x] for x in ("note", "expires_at", "account") if x in values}
            audit_log.record(change, f"sign_up.{action}", new.id, **details)
    return new


def _sign_up_of(row: Row) -> SignUp:
    return SignUp(**{each.name: row[each.name] for each in fields(SignUp)})
