"""Finds the workers that an upgrade of the database would break."""

import re
import socket
import time
from hashlib import sha256
from typing import Final

from sqlalchemy import Connection, select, text

from tallystick_gateway import limits
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store.directory import is_in_use, replica_id
from tallystick_gateway.store.engine import DatabaseEngine
from tallystick_gateway.store.schema import STATE, WORKERS

_LAST_VERSION_WITH_LEASES: Final = 3
_WORKER_LEASE: Final = "status worker "
_LOOK_EVERY_S: Final = 0.05
_OTHER_SESSIONS: Final = """
SELECT host(client_addr), query, pg_backend_pid() = ANY(pg_blocking_pids(pid)) FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid()
"""
# How a worker's poll starts, up to 0.5.0 and since. PostgreSQL hides the queries of other users.
_POLL: Final = re.compile(r"gateway_state\.revision|^SELECT schema_version|insufficient privilege")


def require_no_workers(
    engine: DatabaseEngine, connection: Connection, version: int, *, is_visitor: bool
) -> None:
    """Raises ConfigurationError if a worker is alive. The caller must have locked the schema."""
    if is_visitor and is_in_use(engine.directory):
        raise ConfigurationError(
            f"A gateway of an earlier release is running in {engine.directory}.",
            advice="Stop it and its replicas first.",
        )
    if not engine.is_remote:
        return
    if names := _reporting_workers(engine, connection, version) or _polling_workers(connection):
        raise ConfigurationError(
            "Cannot upgrade the gateway's database while workers of an earlier release use it: "
            f"{', '.join(f'{each!a:.80}' for each in sorted(names))}.",
            advice="Stop all replicas, and try again. A worker that was killed can count as "
            f"running for up to {limits.WORKER_STATUS_LIFE_S} s.",
        )


def _reporting_workers(engine: DatabaseEngine, connection: Connection, version: int) -> list[str]:
    """Returns the names of the workers of other directories that have reported recently."""
    if version > _LAST_VERSION_WITH_LEASES:
        is_own = WORKERS.c.id.startswith(replica_id(engine.directory))
        query = select(WORKERS.c.name).where(WORKERS.c.expires_at > engine.now_s(), ~is_own)
        return [*connection.scalars(query)]
    leases = connection.execute(
        text("SELECT name, value FROM leases WHERE name LIKE :pattern AND expires_at > :now"),
        {"pattern": f"{_WORKER_LEASE}%", "now": engine.now_s()},
    )
    names = []
    for lease, status in leases:
        found = re.search(r'"name": ?"([^"]*)"', status)
        name = found[1] if found else lease
        own_id = sha256(f"{name} {engine.directory.resolve()}".encode()).hexdigest()
        if lease != _WORKER_LEASE + own_id or not name.startswith(f"{socket.gethostname()} #"):
            names.append(name)
    return names


def _polling_workers(connection: Connection) -> list[str]:
    """Locks the table that all workers poll, and returns those that then wait for it.

    Only a gateway with a console reports its status. This also finds the others, even behind a
    pooler, and delays them for only a moment.
    """
    connection.exec_driver_sql(f"LOCK TABLE {STATE.name}")
    for _ in range(int(limits.UPGRADE_WATCH_S / _LOOK_EVERY_S)):
        connection.exec_driver_sql("SELECT pg_stat_clear_snapshot()")
        sessions = connection.exec_driver_sql(_OTHER_SESSIONS).all()
        names = {
            f"a worker at {address or 'an unknown address'}"
            for address, query, is_waiting in sessions
            if is_waiting and _POLL.search(query or "")
        }
        if names or not sessions:
            return [*names]
        time.sleep(_LOOK_EVERY_S)
    return []
