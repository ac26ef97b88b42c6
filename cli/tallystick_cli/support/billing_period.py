"""The period of a bill: a calendar month, or the time between `--from` and `--to`."""

import shlex
from dataclasses import dataclass
from datetime import date

from tallystick.errors import InvalidArgument
from tallystick.texts.timestamps import LAST_NS, format_instant, in_zone, parse_zone
from tallystick_cli.support.report_period import Period, parse_period


@dataclass(frozen=True, slots=True)
class BillingPeriod:
    """A period, and how a bill refers to it.

    Attributes:
        period: The bounds.
        month: The month as YYYY-MM, or empty if the bounds were given.
        zone: The name of the time zone, as it was given.
        options: The options that select the same period in another command.
    """

    period: Period
    month: str
    zone: str
    options: str

    @property
    def end(self) -> str:
        """The month, or the time at which the period ends."""
        to_ns = self.period.to_ns
        return self.month or (format_instant(to_ns, self.period.zone) if to_ns < LAST_NS else "now")

    @property
    def title(self) -> str:
        """The period and its time zone for a bill's heading, such as "2026-12, UTC"."""
        if self.month:
            return f"{self.month}, {self.zone}"
        from_ns = self.period.from_ns
        start = format_instant(from_ns, self.period.zone) if from_ns else "the beginning"
        return f"from {start} to {self.end}, {self.zone}"

    def as_json(self) -> dict[str, str | int]:
        if self.month:
            return {"month": self.month, "time_zone": self.zone}
        return {"from_ns": self.period.from_ns, "to_ns": self.period.to_ns, "time_zone": self.zone}


def parse_billing_period(month: str, start: str, end: str, zone: str, now_ns: int) -> BillingPeriod:
    """Parses the options of `bill`. Without a month or a bound, the period is the current month.
    An empty zone is UTC.

    Raises:
        InvalidArgument: A value is invalid, or a month is combined with a bound.
    """
    if month and (start or end):
        raise InvalidArgument(
            f"--month cannot be combined with {'--from' if start else '--to'}.",
            advice="Pass either a month or the bounds of a period.",
        )
    name = zone or "UTC"
    if start or end:
        period = parse_period(start, end, name)
    else:
        month = _parse_month(month or in_zone(now_ns, parse_zone(name)).strftime("%Y-%m"))
        period = parse_period(*_month_range(month), name)
    given = {"--month": month, "--from": start, "--to": end, "--zone": zone}
    options = " ".join(f"{name} {shlex.quote(value)}" for name, value in given.items() if value)
    return BillingPeriod(period, month, name, options)


def _parse_month(month: str) -> str:
    """Returns a month as YYYY-MM. As in a date, its number may have one digit."""
    year, _, number = month.partition("-")
    try:
        return date.fromisoformat(f"{year}-{number:0>2}-01").isoformat().removesuffix("-01")
    except ValueError as error:
        raise InvalidArgument(
            f"Invalid month: {month!r}.", advice="Expected YYYY-MM, such as 2026-12."
        ) from error


def _month_range(month: str) -> tuple[str, str]:
    first = date.fromisoformat(f"{month}-01")
    after = date(first.year + first.month // 12, first.month % 12 + 1, 1)
    return first.isoformat(), after.isoformat()
