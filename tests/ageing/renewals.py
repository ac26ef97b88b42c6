"""What expires or runs out: each must be announced in time, and one command must renew it."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from tests.ageing import clock
from tests.ageing.hub import ZONE, Hub
from tests.ageing.ledger import Ledger
from tests.ageing.pages import Pages
from tests.ageing.past import Past

from tallystick_admin.pki import NODE_LIFETIME

_HUB_STATUS = "gateway status --check"


@dataclass
class _Expiring:
    """`status` must mention `subject`. `kind` labels the hub's gauges, if the hub depends on it."""

    subject: str
    kind: str
    ends: date
    renew: Callable[[], date]
    status: str = _HUB_STATUS


def _in_days(days: int) -> date:
    return clock.now().date() + timedelta(days)


class Renewals:
    def __init__(self, ledger: Ledger, hub: Hub, pages: Pages, past: Past) -> None:
        self.count = 0
        self._ledger, self._hub, self._pages, self._past = ledger, hub, pages, past
        self._notice = timedelta(ledger.rng.randrange(14, 29))
        grant = ledger.json("grant make sponsor.USD acme '9 USD' --ratio 0.5 --days 600 -k sponsor")
        self._ids = {"mandate": hub.mandate, "grant": grant["grant"]}
        ledger.command("key add reader --scope read --days 600 -k seller")
        self._expiring = [
            self._renewed_by("authority renew", NODE_LIFETIME.days, "certificate", "", "status"),
            self._renewed_by(
                "key extend reader --days 600 -k seller", 600, "key reader", "", "status -k seller"
            ),
            self._renewed_by(
                "gateway renew lab.provider.json -k lab", 399, "mandate of lab", "commission"
            ),
            self._renewed_by("mandate renew {mandate} -k globex", 399, "globex to shop", "mandate"),
            self._renewed_by("grant renew {grant} -k sponsor", 600, "The grant", "grant"),
            _Expiring(ZONE, "zone", hub.zone_end, self._renew_zone),
            _Expiring("The API key acme", "api_key", self._renew_api_key(), self._renew_api_key),
        ]

    def run_until(self, moment: datetime) -> None:
        """Visits each day before `moment` on which a renewal is due."""
        while (day := min(x.ends for x in self._expiring) - self._notice) <= moment.date():
            clock.jump_to(datetime(day.year, day.month, day.day, 1, tzinfo=UTC))
            self._pages.log_out()
            self._renew([x for x in self._expiring if x.ends - self._notice == day])

    def drain_float(self) -> None:
        amount, account = "'4700 USD'", self._hub.float_account
        self._ledger.command(f"transfer {account} treasury.USD {amount} -k float")
        refill = f"issue {account} {amount} -k treasury"
        self._renew([self._renewed_by(refill, 0, "balance", "float")])

    def _renew(self, due: list[_Expiring]) -> None:
        for each in due:
            with self._past.checking(f"the warning about {each.subject}"):
                self._wait_for_warning(each, is_expected=True)
                assert not each.kind or each.subject in self._pages.open("operator", "/health")
            each.ends = each.renew()
            self.count += 1
        for each in due:
            with self._past.checking(f"the renewal of {each.subject}"):
                self._wait_for_warning(each, is_expected=False)

    def _wait_for_warning(self, each: _Expiring, *, is_expected: bool) -> None:
        def is_right() -> bool:
            gauge = f'tallystick_gateway_renewals_due{{kind="{each.kind}"}} {is_expected:.1f}'
            if each.kind and gauge not in self._hub.metrics():
                return False
            problems = self._ledger.json(each.status, (0, 1))["problems"]
            return any(each.subject in problem for problem in problems) == is_expected

        clock.wait_for_hub(is_right, "it")

    def _renewed_by(self, line: str, days: int, subject: str, kind: str, *status) -> _Expiring:
        def renew() -> date:
            result = self._ledger.json(line.format(**self._ids))
            if kind in self._ids:
                self._ids[kind] = result[kind]
            return _in_days(days)

        return _Expiring(subject, kind, _in_days(days), renew, *status)

    def _renew_zone(self) -> date:
        self._ledger.command(f"zone renew {ZONE} --years 2")
        return date(clock.now().year + 3, 1, 1)

    def _renew_api_key(self) -> date:
        self._ledger.command(f"gateway restrict acme --expires {_in_days(600)}")
        return _in_days(600)
