"""The pages of the hub's and the auditor's consoles, and what customers read from the hub."""

import re
import time
from contextlib import closing
from pathlib import Path

from tests.ageing import clock
from tests.ageing.hub import Call, Hub
from tests.ageing.ledger import Ledger
from tests.ageing.past import Past
from tests.ageing.reads import proved
from tests.apps.console.browsing import Visitor, table, text

from tallystick_console.auditor import server as audit
from tallystick_console.pages import ALL_PAGES
from tallystick_console.web import login_pages
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Logins, Role

PAGES = [x for x in (*ALL_PAGES, *audit.PAGES, *login_pages.PAGES) if x.method == "GET"]
_VIEWERS = {
    Role.CUSTOMER: ("acme", "globex"),
    Role.SELLER: ("seller",),
    Role.PROVIDER: ("provider lab",),
    Role.OPERATOR: ("operator",),
    Role.AUDITOR: ("auditor",),
}
# The figures that these pages show for a month must never change.
_MONTHLY = ("/calls", "/calls.csv", "/invoice.csv", "/books.csv", "/revenue", "/earnings", "/usage")
# These cards show the present, whatever the month.
_OF_TODAY = re.compile(r"<h2>(Your servers|Token counts).*?</section>", re.DOTALL)
_FIGURES = re.compile(r"<tr.*?</tr>|<dt>(?!Today|Balance|Commission collected).*?</dd>", re.DOTALL)


class Pages:
    def __init__(self, ledger: Ledger, hub: Hub, past: Past) -> None:
        self._ledger, self._hub, self._past = ledger, hub, past
        self._visitors: dict[str, Visitor] = {}

    def remember(self) -> None:
        """Opens the pages about the latest burst."""
        remember, month = self._past.remember, clock.Month.current()
        query = f"month={month}&from={month.first}&to={month.last}"
        self._wait_for_consoles()
        for viewer, path in _views():
            if path in _MONTHLY:
                remember(f"{path} for {viewer}", self._figures, viewer, f"{path}?{query}")
        for customer in self._hub.api_keys:
            remember("/account", self._spending, customer, f"/account?{query}")
            remember("/statement", self._figures, customer, f"/statement?{query}")
            remember("/v1/calls", self._calls, customer, time.time_ns())
        for call in self._hub.calls[:3]:
            for viewer in (call.customer, "seller" if call.model == "own" else "provider lab"):
                topic = f"{call.customer}'s call of {call.model} for {viewer}"
                remember(topic, self._figures, viewer, f"/calls/{call.sequence}")
            remember("a call's receipts", self._receipts, call)

    def check_present(self) -> None:
        """Opens every page in each of its roles."""
        self._wait_for_consoles()
        calls = {call.customer: call.sequence for call in self._hub.calls[:3]}
        for viewer, path in _views():
            with self._past.checking(f"today's {path} for {viewer}"):
                hub, sequence = self._hub, calls.get(viewer, calls["acme"])
                query = (
                    f"?customer={hub.team}&key={hub.member_tag}" if path.startswith("/team") else ""
                )
                self.open(viewer, path.format(sequence=sequence, account=hub.team) + query)
                self._ledger.used.add(path)
        for customer in self._hub.api_keys:
            self._hub.request(customer, "/v1/balance")

    def open(self, viewer: str, path: str) -> str:
        """Returns a page once it is current."""

        def attempt() -> str:
            response = self._visitor(viewer).http.get(path, follow_redirects=True)
            assert response.is_success, f"{path}: {response.status_code} {text(response.text)}"
            is_pending = "refresh" in response.headers or "Catching up" in response.text
            is_pending |= "some figures are missing" in response.text  # a read has timed out
            return "" if is_pending else response.text

        page = clock.wait_for(attempt, f"{path} for {viewer}")
        assert "Differs from the ledger" not in page, f"{path} differs from the ledger"
        return page

    def log_out(self) -> None:
        """Drops the sessions, which do not survive a jump of the clock."""
        while self._visitors:
            self._visitors.popitem()[1].http.close()

    def _wait_for_consoles(self) -> None:
        self.open("seller", "/revenue")
        self.open("seller", "/calls.csv")  # an export waits for the newest records
        clock.wait_for(lambda: self._figures("auditor", "/usage"), "the auditor's totals")

    def _visitor(self, viewer: str) -> Visitor:
        if viewer not in self._visitors:
            address, secret = self._hub.address, self._hub.api_keys.get(viewer)
            if viewer == "auditor":
                address = self._hub.audit_address
                with closing(Database(Path("audit"), file=Path("audit/logins.db"))) as database:
                    secret = Logins(database).create_link("", Login(Role.AUDITOR))
            secret = secret or self._ledger.json(f"console link {viewer}")["url"]
            self._visitors[viewer] = Visitor(f"http://{address}", secret)
        return self._visitors[viewer]

    def _figures(self, viewer: str, path: str) -> str:
        page = self.open(viewer, path)
        found = (
            text(each.replace("><", "> <")) for each in _FIGURES.findall(_OF_TODAY.sub("", page))
        )
        return page if ".csv" in path else "\n".join(found)

    def _spending(self, customer: str, path: str):
        return table(self.open(customer, path), "Model")

    def _calls(self, customer: str, before_ns: int):
        return self._hub.request(customer, f"/v1/calls?limit=5&cursor={before_ns}").json()["data"]

    def _receipts(self, call: Call):
        path = f"/calls/{call.sequence}/receipt"
        from_api = self._hub.request(call.customer, f"/v1{path}").text
        return proved(from_api), proved(self.open(call.customer, path))


def _views() -> list[tuple[str, str]]:
    return [
        (viewer, page.path)
        for page in PAGES
        for role in sorted(page.roles) or [Role.SELLER]
        for viewer in _VIEWERS[role]
        if not (role is Role.CUSTOMER and page.path.startswith("/team"))  # they are not leads
    ]
