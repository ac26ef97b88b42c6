"""The admin API's named tokens, of which only the SHA-256 is stored. All methods block."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from tallystick import InvalidArgument
from tallystick.environment import MACHINE
from tallystick.texts.address_book import require_name
from tallystick_gateway.problems.errors import NameTaken, NotFound
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.api_keys import FINGERPRINT_DIGITS, hash_of
from tallystick_gateway.store.database import Database, Row
from tallystick_gateway.store.schema import ADMIN_TOKENS

ALL: Final = "all"  # includes the scopes of later releases
_PREFIX: Final = "tally-admin-"


class AdminScope(StrEnum):
    """What a token may do. `customers` includes their API keys."""

    CUSTOMERS_READ = "customers:read"
    CUSTOMERS_WRITE = "customers:write"
    CUSTODY = "custody:write"  # taking back credit, closing a customer, approving a takeover
    PROVIDERS_READ = "providers:read"
    PROVIDERS_WRITE = "providers:write"
    CREDITS_READ = "credits:read"
    CREDITS_WRITE = "credits:write"
    CODES_WRITE = "codes:write"
    LINKS_WRITE = "links:write"
    LOGINS_WRITE = "logins:write"  # of customers only
    AUDIT_READ = "audit:read"


@dataclass(frozen=True, slots=True)
class AdminToken:
    name: str
    scopes: tuple[str, ...]
    created_at: int = 0
    revoked_at: int = 0

    def allows(self, scope: AdminScope) -> bool:
        return scope in self.scopes or ALL in self.scopes


ENVIRONMENT_TOKEN: Final = AdminToken("environment", (ALL,))


class AdminTokens:
    def __init__(self, database: Database) -> None:
        self._database = database

    def create(self, name: str, scopes: Iterable[str]) -> str:
        """Returns a new token's secret.

        Raises:
            InvalidArgument: The name or a scope is invalid.
            NameTaken: A token that is not revoked has the name.
        """
        wanted, known = sorted({*scopes}), (*AdminScope, ALL)
        for scope in (each for each in wanted or [""] if each not in known):
            raise InvalidArgument(f"Invalid scope: {scope!r}. Expected {', '.join(known)}.")
        database, secret = self._database, _PREFIX + MACHINE.random_bytes(32).hex()
        row = {"hash": hash_of(secret), "name": require_name(name), "scopes": " ".join(wanted)}
        with database.change(is_quiet=True) as change:
            if name == ENVIRONMENT_TOKEN.name or self._valid(name=name):
                raise NameTaken(f"Admin token {name} already exists.", advice="Use another name.")
            database.put(change, ADMIN_TOKENS, [row], created_at=database.now_s(), revoked_at=0)
            audit_log.record(change, "token.created", name, scopes=wanted, **_fingerprint(row))
        return secret

    def revoke(self, name: str, fingerprint: str = "") -> None:
        """Revokes a token, if its hash starts with `fingerprint`. Raises NotFound."""
        database = self._database
        with database.change(is_quiet=True) as change:
            rows = self._valid(name=name) if name.isprintable() else []
            if not (rows and rows[0]["hash"].startswith(fingerprint)):
                raise NotFound(f"Admin token {name} not found, or already revoked.")
            database.put(change, ADMIN_TOKENS, rows, revoked_at=database.now_s())
            audit_log.record(change, "token.revoked", name, **_fingerprint(rows[0]))

    def all(self) -> dict[str, AdminToken]:
        """Returns the tokens by their hashes, oldest first, including revoked ones."""
        order = ADMIN_TOKENS.c.created_at, ADMIN_TOKENS.c.name
        return {x["hash"]: _token_of(x) for x in self._database.rows(ADMIN_TOKENS, order=order)}

    def _valid(self, **equal: Any) -> list[Row]:  # noqa: ANN401
        return self._database.rows(ADMIN_TOKENS, revoked_at=0, **equal)


def _fingerprint(row: Row) -> dict[str, str]:
    return {"fingerprint": row["hash"][:FINGERPRINT_DIGITS]}


def _token_of(row: Row) -> AdminToken:
    return AdminToken(row["name"], (*row["scopes"].split(),), row["created_at"], row["revoked_at"])
