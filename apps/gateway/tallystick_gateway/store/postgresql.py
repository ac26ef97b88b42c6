"""Connects to PostgreSQL, directly or through a pooler, with deadlines on both sides.

The server ends slow statements, and the transactions of a client that has vanished. The client
closes a connection that does not respond, and SQLAlchemy then replaces all pooled connections.
Nothing is set or prepared for a session, because a pooler shares sessions.
"""

import os
import re
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, TypeVar, cast
from urllib.parse import urlsplit

import psycopg
from sqlalchemy import URL, Connection, Engine, create_engine, event, make_url

from tallystick_gateway import limits

_T = TypeVar("_T")
_UNVERIFIED: Final = re.compile("certificate|does not support SSL")


class _TimedConnection(psycopg.Connection[Any]):
    timeout_s: float = limits.DATABASE_TIMEOUT_S

    def wait(self, gen: Generator[Any, Any, _T], *args: Any, **kwargs: Any) -> _T:  # noqa: ANN401
        """Runs one exchange with the server. psycopg resumes `gen` ten times a second."""
        return super().wait(self._with_deadline(gen), *args, **kwargs)

    def _with_deadline(self, exchange: Generator[Any, Any, _T]) -> Generator[Any, Any, _T]:
        deadline_s = time.monotonic() + self.timeout_s
        try:
            ready = yield next(exchange)
            while ready or time.monotonic() < deadline_s:
                ready = yield exchange.send(ready)
        except StopIteration as end:
            return cast("_T", end.value)
        self.pgconn.finish()
        raise psycopg.OperationalError(f"no response within {self.timeout_s:g} s")


def set_deadlines(connection: Connection, timeout_s: float) -> None:
    """Limits each statement of a new transaction, and each pause between two of them."""
    own = cast("_TimedConnection", connection.connection.driver_connection)
    own.timeout_s = limits.DATABASE_TIMEOUT_S
    connection.exec_driver_sql(  # the server gives up first, so that its reason is reported
        f"SET LOCAL statement_timeout = {int(timeout_s * 750)};"
        f"SET LOCAL idle_in_transaction_session_timeout = {int(timeout_s * 1_000)}"
    )
    own.timeout_s = timeout_s


def open_engine(text: str, load_json: Callable[[str | bytes], object]) -> Engine:
    """Raises ValueError or SQLAlchemy's ArgumentError if the URL is invalid."""
    url, seconds = parse_url(text), int(limits.DATABASE_TIMEOUT_S)
    defaults: dict[str, object] = {
        "client_encoding": "utf8",  # otherwise SQL_ASCII returns bytes
        "connect_timeout": seconds,
        "tcp_user_timeout": 2_000 * seconds,
        "keepalives_idle": seconds,
        "keepalives_interval": 1,
    }
    if "," in ",".join(url.normalized_query.get("host", ())):  # the timeout applies to each host
        defaults |= {"connect_timeout": seconds // 2, "target_session_attrs": "read-write"}
    if _is_home_forbidden() and not {"PGSSLCERT", "PGSERVICE", "service"} & {
        *os.environ,
        *url.query,
    }:
        # libpq accepts a missing client certificate, but gives up TLS if it may not look for one.
        defaults["sslcert"] = f"{os.devnull}/none"
    if _needs_verification(url):
        defaults["sslmode"] = "verify-full"
    engine = create_engine(
        url, hide_parameters=True, pool_timeout=seconds, json_deserializer=load_json
    )

    def connect(_: object, __: object, args: list[str], given: dict[str, Any]) -> _TimedConnection:
        options: dict[str, Any] = defaults | given | {"prepare_threshold": None}
        try:
            return _TimedConnection.connect(*args, **options)
        except psycopg.OperationalError as error:
            reason = str(error).partition("\n")[0].rstrip(".")
            if "sslmode" not in defaults or not _UNVERIFIED.search(reason):
                raise
            raise psycopg.OperationalError(
                f"{reason}. A server on another host is verified unless the URL has an sslmode. "
                "Add sslrootcert=FILE with the server's CA, or sslmode=prefer to trust the network"
            ) from None

    event.listen(engine, "do_connect", connect)
    return engine


def _needs_verification(url: URL) -> bool:
    """Whether a URL leads to another host, and nobody has chosen an `sslmode`."""
    if {"sslmode", "service", "PGSSLMODE", "PGSERVICE"} & {*url.query, *os.environ}:
        return False
    query = url.normalized_query
    hosts = query.get("host") or [url.host or os.environ.get("PGHOST", "")]
    addresses = query.get("hostaddr") or [os.environ.get("PGHOSTADDR", "")]
    return not all(map(_is_local, ",".join([*hosts, *addresses]).split(",")))


def _is_local(host: str) -> bool:
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host in {"", "localhost"} or host.startswith(("/", "@"))  # a Unix socket


def parse_url(text: str) -> URL:
    """Parses a URL, which may have libpq's list of hosts: `postgresql://USER@A:5432,B/NAME`."""
    query = {}
    if found := re.fullmatch(r"([\w+]+://(?:[^@]*@)?)([^@/?]*,[^@/?]*)([/?][^@]*|)", text):
        text, hosts = found[1] + found[3], [urlsplit(f"//{x}") for x in found[2].split(",")]
        query["host"] = ",".join(x.hostname or "" for x in hosts)
        query["port"] = ",".join(str(x.port or 5432) for x in hosts)
    return make_url(text).set(drivername="postgresql+psycopg").update_query_dict(query)


def _is_home_forbidden() -> bool:
    with suppress(OSError, RuntimeError):  # there is no such folder, or no home
        try:
            (Path.home() / ".postgresql").stat()
        except PermissionError:
            return True
    return False
