"""Redemption codes: 128 random bits in Crockford's base 32, of which only a hash is stored.

A code's hash is the id of its payment, so the table of payments makes it single-use. All methods
block.
"""

import re
import unicodedata
from dataclasses import dataclass
from typing import Final

from sqlalchemy import and_, func, select

from tallystick import InvalidArgument
from tallystick.environment import MACHINE
from tallystick_gateway.problems.errors import CodeExpired, CodeNotFound, NameTaken, NotFound
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.api_keys import hash_of
from tallystick_gateway.store.database import Database, Row
from tallystick_gateway.store.payments import require_amount, require_id, require_note
from tallystick_gateway.store.schema import CODE_BATCHES, CODES, CREDITS
from tallystick_ledger.ids import NS_PER_S

CODE_SOURCE: Final = "code"
MAX_CODES: Final = 10_000  # in a batch, which is one transaction and one response
_LATEST_EXPIRY: Final = 253_402_300_799  # the end of the year 9999
_ALPHABET: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
_LOOKALIKES: Final = str.maketrans("OIL", "011")
_REDEEMS: Final = and_(
    CREDITS.c.source == CODE_SOURCE, CREDITS.c.payment_id == CODES.c.hash, CREDITS.c.failure == ""
)


@dataclass(frozen=True, slots=True)
class CodeBatch:
    """Codes that were created together, each worth `amount`. `expires_at` is 0 for never."""

    id: str
    note: str
    amount: int
    count: int
    redeemed: int
    created_at: int
    expires_at: int
    is_revoked: bool


class RedemptionCodes:
    def __init__(self, database: Database) -> None:
        self._database = database

    def create(
        self, amount: int, count: int, expires_at: int, note: str, batch_id: str
    ) -> list[str]:
        require_amount(amount)
        require_note(note)
        require_id("batch id", batch_id)
        if not 1 <= count <= MAX_CODES:
            raise InvalidArgument(f"Invalid count: {count}. Expected 1 to {MAX_CODES:,}.")
        if expires_at and not self._database.now_s() < expires_at <= _LATEST_EXPIRY:
            raise InvalidArgument("Invalid expiry. Expected a time in the future.")
        codes = [_new_code() for _ in range(count)]
        batch = {"id": batch_id, "note": note, "amount": str(amount), "size": count}
        times = {"created_at_ns": self._database.now_ns(), "expires_at": expires_at}
        with self._database.change(is_quiet=True) as change:
            if self._database.rows(CODE_BATCHES, id=batch_id):
                raise NameTaken(
                    f"The batch {batch_id} already exists.",
                    advice="Its codes cannot be shown again. If they are lost, revoke it.",
                )
            self._database.put(change, CODE_BATCHES, [batch | times], is_revoked=False)
            self._database.put(change, CODES, ({"hash": _hash(x)} for x in codes), batch=batch_id)
            given = {"count": count, "minor_units": str(amount), "expires_at": expires_at}
            audit_log.record(change, "codes.created", batch_id, **given, note=note)
        return codes

    def look_up(self, code: str) -> tuple[str, int, str]:
        """Returns a code's payment id, amount and note. A redeemed code does not expire."""
        payment_id = _hash(code)
        if (batch := self._batch_of(payment_id)) is None:
            raise CodeNotFound("Code not found.")
        if (
            batch["is_revoked"] or 0 < batch["expires_at"] <= self._database.now_s()
        ) and not self._database.rows(
            CREDITS, source=CODE_SOURCE, payment_id=payment_id, failure=""
        ):
            raise CodeExpired(
                f"This code {'was revoked' if batch['is_revoked'] else 'has expired'}."
            )
        return payment_id, int(batch["amount"]), batch["note"]

    def _batch_of(self, payment_id: str) -> Row | None:
        for code in self._database.rows(CODES, hash=payment_id):
            return next(iter(self._database.rows(CODE_BATCHES, id=code["batch"])), None)
        return None

    def batches(self, limit: int) -> list[CodeBatch]:
        newest = CODE_BATCHES.c.created_at_ns.desc()
        rows = self._database.rows(CODE_BATCHES, order=[newest], limit=limit)
        query = select(CODES.c.batch, func.count()).join(CREDITS, _REDEEMS).group_by(CODES.c.batch)
        with self._database.connect() as connection:
            listed = query.where(CODES.c.batch.in_([x["id"] for x in rows]))
            redeemed = {batch: count for batch, count in connection.execute(listed)}  # noqa: C416
        return [
            CodeBatch(
                x["id"],
                x["note"],
                int(x["amount"]),
                x["size"],
                redeemed.get(x["id"], 0),
                x["created_at_ns"] // NS_PER_S,
                x["expires_at"],
                x["is_revoked"],
            )
            for x in rows
        ]

    def mark_credited(self, payment_id: str) -> None:
        """Exempts a code from its batch's revocation, before its lost transfer is made again."""
        with self._database.change(is_quiet=True) as change:
            rows = self._database.rows(CODES, hash=payment_id)
            self._database.put(change, CODES, rows, was_credited=True)

    def is_revoked(self, payment_id: str) -> bool:
        batch = self._batch_of(payment_id)
        is_revoked = bool(batch and batch["is_revoked"])
        return is_revoked and not self._database.rows(CODES, hash=payment_id, was_credited=1)

    def revoke(self, batch_id: str) -> None:
        require_id("batch id", batch_id)
        with self._database.change(is_quiet=True) as change:
            rows = self._database.rows(CODE_BATCHES, id=batch_id)
            if not self._database.put(change, CODE_BATCHES, rows, is_revoked=True):
                raise NotFound(f"Batch {batch_id} not found.")
            if not rows[0]["is_revoked"]:
                audit_log.record(change, "codes.revoked", batch_id)


def new_batch_id() -> str:
    return MACHINE.random_bytes(8).hex()


def _new_code() -> str:
    number = int.from_bytes(MACHINE.random_bytes(16))
    text = "".join(_ALPHABET[number >> shift & 31] for shift in range(0, 128, 5))
    return "-".join((text[:5], text[5:10], text[10:15], text[15:20], text[20:]))


def _hash(code: str) -> str:
    """Returns the same for every way of typing a code."""
    text = re.sub("[^0-9A-Z]", "", unicodedata.normalize("NFKC", code).upper())
    return hash_of(text.translate(_LOOKALIKES))[:32]
