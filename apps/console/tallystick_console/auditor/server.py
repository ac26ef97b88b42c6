"""The auditor's console: a read-only view of the whole ledger, in a process with an AUDIT key."""

import asyncio
import math
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from pydantic import ValidationError
from starlette.responses import Response

from tallystick.errors import AccessDenied, ConfigurationError
from tallystick.prices.meters import BY_LABEL
from tallystick.texts.timestamps import parse_zone
from tallystick_cli.support.options import session
from tallystick_cli.support.session import Session, UnitFormat
from tallystick_console import limits
from tallystick_console.auditor.reports import (
    AuditSync,
    read_audit_log,
    read_operator_actions,
    read_restores,
)
from tallystick_console.reports.refreshed import BackgroundCache, CachedResult
from tallystick_console.web.app import ConsoleApp
from tallystick_console.web.site import PageRequest, Pages, Site, Viewer
from tallystick_console.web.text import translatable
from tallystick_gateway.background import supervise_blocking
from tallystick_gateway.monitoring.node_check import read_nodes
from tallystick_gateway.settings import Console
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Logins, Role

_LONG_ID: Final = re.compile(r"\b([0-9a-f]{12})[0-9a-f]{20,}\b")


class AuditData:
    """The data of the pages. Only the totals are also updated while nobody looks."""

    def __init__(self, opened: Session, follower: AuditSync) -> None:
        every_s = limits.AUDIT_EVERY_S
        self.follower = follower
        self.figures = BackgroundCache(follower.update, every_s)
        self.reads = BackgroundCache(partial(read_audit_log, opened), every_s)
        self.acts = BackgroundCache(partial(read_operator_actions, opened), every_s)
        self.restores = BackgroundCache(partial(read_restores, opened), every_s)
        self.nodes = BackgroundCache(partial(read_nodes, opened.client), every_s)

    def follow(self) -> None:
        while True:
            self.figures.get()
            time.sleep(limits.AUDIT_IDLE_EVERY_S)


PAGES: Final = Pages[AuditData]()


@PAGES.get("/money", Role.AUDITOR, menu=translatable("Money"))
def money(auditor: AuditData, visit: PageRequest) -> Response:
    return _render(auditor, visit, "audit_money", auditor.figures.get())


@PAGES.get("/usage", Role.AUDITOR, menu=translatable("Usage"))
def usage(auditor: AuditData, visit: PageRequest) -> Response:
    reading, period = auditor.figures.get(), visit.month()
    rows = reading.value.usage.get(f"{period.first:%Y-%m}", {}) if reading.value else {}
    total = Counter[str]()
    for each in rows.values():
        total.update(each)
    meters = sorted(total, key=lambda each: (BY_LABEL.get(each, math.inf), each))
    ranked = sorted(rows.items(), key=lambda each: -each[1].total())
    values = {"period": period, "total": total, "meters": meters, **_page_of(visit, ranked)}
    return _render(auditor, visit, "audit_usage", reading, **values)


@PAGES.get("/subsidies", Role.AUDITOR, menu=translatable("Subsidies"))
def subsidies(auditor: AuditData, visit: PageRequest) -> Response:
    reading = auditor.figures.get()
    grants = reading.value.subsidies if reading.value else []
    sponsors: dict[tuple[str, UnitFormat], Counter[str]] = {}
    for each in grants:
        total = sponsors.setdefault((each.sponsor, each.unit), Counter())
        total.update(grants=1, budget=each.budget, paid=each.paid, left=each.left)
        total.update(differing=not each.agrees)
    values = {"sponsors": sponsors, **_page_of(visit, grants)}
    return _render(auditor, visit, "audit_subsidies", reading, **values)


@PAGES.get("/reads", Role.AUDITOR, menu=translatable("Who looked"))
def reads(auditor: AuditData, visit: PageRequest) -> Response:
    reading, key = auditor.reads.get(), visit.query("key")
    found = reading.value.reads if reading.value else []
    chosen = [each for each in found if key in {"", each.read.key.hex()}]
    values = {"found": found, "most": limits.MAX_AUDIT_READS, **_page_of(visit, chosen)}
    return _render(auditor, visit, "audit_reads", reading, **values)


@PAGES.get("/operators", Role.AUDITOR, menu=translatable("Operator actions"))
def operators(auditor: AuditData, visit: PageRequest) -> Response:
    reading = auditor.acts.get()
    return _render(auditor, visit, "audit_acts", reading, **_page_of(visit, reading.value or []))


@PAGES.get("/nodes", Role.AUDITOR, menu=translatable("Nodes"))
def nodes(auditor: AuditData, visit: PageRequest) -> Response:
    return _render(auditor, visit, "audit_nodes", auditor.nodes.get())


def _render(
    auditor: AuditData,
    visit: PageRequest,
    template: str,
    reading: CachedResult[Any],
    **values: object,
) -> Response:
    done = auditor.follower.totals.next_sequence - 1
    values |= {"done": done, "short": partial(_LONG_ID.sub, r"\1…")}
    restores = auditor.restores.get()
    page = visit.render(template, reading=reading, restores=restores.value or (), **values)
    return restores.reload(reading.reload(page))


def _page_of(visit: PageRequest, rows: Sequence[object]) -> dict[str, object]:
    start = visit.number(visit.query("start"))
    end = start + limits.ROWS_PER_PAGE
    return {"rows": rows[start:end], "following": end if end < len(rows) else 0}


def run(
    profile: Path | None,
    key: Path | None,
    directory: Path,
    listen: str,
    url: str | None,
    time_zone: str,
    ready: Callable[[str], None],
) -> None:
    """Serves until SIGTERM or SIGINT. `ready` gets a one-time login link.

    `directory` gets the logins and the totals. It can be deleted while the console is stopped.

    Raises:
        AccessDenied: The key is not an AUDIT key.
        ConfigurationError: An argument is invalid, or the address or directory cannot be used.
        ConnectionFailed: No node is reachable.
    """
    zone = parse_zone(time_zone)
    try:
        url = Console(url=url).url
    except ValidationError as error:
        advice = "Expected an address such as https://audit.example.com."
        raise ConfigurationError(f"Invalid URL: {url}.", advice=advice) from error
    with session(profile, key, as_json=True) as opened, _open_socket(listen) as listening:
        try:
            next(opened.client.history.of_ledger(opened.client.status().next_sequence), None)
        except AccessDenied as error:
            error.advice = "The auditor's console needs an AUDIT key. Pass one with --key."
            raise
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise ConfigurationError(f"Failed to create {directory}: {error.strerror}.") from error
        logins = Logins(Database(directory, file=directory / "logins.db", has_own_secret=True))
        site = Site("Tallystick", zone, url, logins, _identify, PAGES)
        auditor = AuditData(opened, AuditSync(opened, directory / "totals.json", zone))
        threading.Thread(target=supervise_blocking, args=[auditor.follow], daemon=True).start()
        host = listen.rpartition(":")[0]
        host = "127.0.0.1" if host in {"0.0.0.0", "[::]"} else host  # noqa: S104 - does not bind
        origin = url or f"http://{host}:{listening.getsockname()[1]}"
        ready(logins.create_link(origin, Login(Role.AUDITOR)))
        asyncio.run(ConsoleApp(site, auditor).serve(listening))


def _identify(login: Login) -> Viewer | None:
    return Viewer(login) if login.role is Role.AUDITOR else None


def _open_socket(listen: str) -> socket.socket:
    host, _, port = listen.rpartition(":")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if not (host and port.isdecimal()):
        raise ConfigurationError(f"Invalid address: {listen}. Expected HOST:PORT.")
    try:
        return socket.create_server((host.strip("[]"), int(port)), family=family)
    except (OSError, OverflowError) as error:
        raise ConfigurationError(f"Failed to listen on {listen}: {error}.") from error
