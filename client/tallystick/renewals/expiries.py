"""Decides when something that expires or runs out is due for renewal, and says how to renew it."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Final

from tallystick.resources.grants import GrantState
from tallystick.texts.timestamps import format_instant
from tallystick_ledger.ids import LedgerId, ZoneId
from tallystick_ledger.state_rows import KeyRow, MandateRow, ZoneRow
from tallystick_ledger.time_zones import DAY_NS, zone_id

_NOTICE_NS: Final = 30 * DAY_NS  # as for certificates
_ZONE_NOTICE_NS: Final = _NOTICE_NS + 32 * DAY_NS  # a monthly limit needs its whole month
_LAST_PART: Final = 4  # an amount, or a short lifetime, is due in its last quarter
_ENDED: Final = "is no longer valid"
_EXPIRES: Final = "expires on %(time)s UTC"
_RUNS_OUT: Final = "is down to %(percent)s%%"
_EXPIRES_AND_RUNS_OUT: Final = f"{_EXPIRES} and {_RUNS_OUT}"
STATES: Final = (_ENDED, _EXPIRES, _RUNS_OUT, _EXPIRES_AND_RUNS_OUT)  # the console translates them


@dataclass(frozen=True, slots=True)
class Expiry:
    """Something that ends at a time, or when an amount is used up.

    Attributes:
        subject: What it is, as the start of a sentence.
        advice: The sentence that says how to renew it.
        ends_ns: When it ends; 0 for never.
        notice_ns: How long before that it is due.
        left: What remains of `total`.
        total: Its full amount; 0 if it has none.
        last_part: It is due once less than `total / last_part` remains.
    """

    subject: str = ""
    advice: str = ""
    ends_ns: int = 0
    notice_ns: int = _NOTICE_NS
    left: int = 0
    total: int = 0
    last_part: int = _LAST_PART

    def state(self, now_ns: int) -> str:
        """Returns why it is due, as a template for `figures`, or "" if it is not due."""
        if 0 < self.ends_ns <= now_ns:
            return _ENDED
        runs_out = self.left * self.last_part < self.total
        if 0 < self.ends_ns <= now_ns + self.notice_ns:
            return _EXPIRES_AND_RUNS_OUT if runs_out else _EXPIRES
        return _RUNS_OUT if runs_out else ""

    @property
    def figures(self) -> dict[str, str]:
        percent = 100 * max(0, self.left) // max(1, self.total)
        return {"time": format_instant(self.ends_ns), "percent": str(percent)}

    def problem(self, now_ns: int) -> str:
        """Returns what needs a person, or "" if it is not due."""
        state = self.state(now_ns)
        return state and f"{self.subject} {state % self.figures}. {self.advice}"


def notice_ns(lifetime_ns: int) -> int:
    return min(_NOTICE_NS, lifetime_ns // _LAST_PART)


def mandate_expiry(row: MandateRow, subject: str = "") -> Expiry:
    advice = f"Its payer runs `tallystick mandate renew {row.mandate.hex()}`."
    notice = notice_ns(row.expires_at_ns - row.created_at_ns)
    return Expiry(subject, advice, row.over_at_ns, notice, row.cap - row.used, row.cap)


def key_expiry(row: KeyRow, name: str) -> Expiry:
    advice = f"Its owner runs `tallystick key extend {name}`."
    return Expiry(f"The {row.scope.name} key {name}", advice, row.until_ns)


def zone_expiry(row: ZoneRow) -> Expiry:
    advice = f"An operator runs `tallystick zone renew {row.name}`."
    return Expiry(f"The time zone table {row.name}", advice, row.table.horizon_ns, _ZONE_NOTICE_NS)


def grant_expiry(state: GrantState) -> Expiry:
    terms, grant = state.terms, state.grant.hex()
    advice = f"Its sponsor runs `tallystick grant renew {grant}`."
    notice, left = notice_ns(terms.expires_at_ns - terms.created_at_ns), state.left + state.held
    return Expiry(f"The grant {grant}", advice, terms.expires_at_ns, notice, left, terms.amount)


@cache
def zone_ids(ledger: LedgerId) -> Sequence[ZoneId]:
    """Returns the ids of all IANA time zones, because nodes cannot list the published ones."""
    names = files("tzdata").joinpath("zones").read_text(encoding="ascii").split()
    return [zone_id(ledger, name) for name in names]
