"""Creates a worker's components, and connects them."""

import asyncio
import logging
import os
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

from tallystick import AsyncClient, UnitId, read_key_file
from tallystick_gateway import background, limits, metrics
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.funds_wait_queue import WaitQueue
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.billing.pricing import Quotes, RateCards
from tallystick_gateway.calls.service import Service
from tallystick_gateway.calls.x402 import X402
from tallystick_gateway.customers.key_cache import SharedState
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.hub.monitor import Housekeeping
from tallystick_gateway.monitoring.live_status import Publisher
from tallystick_gateway.routing.catalog import Catalog, Provider
from tallystick_gateway.runtime import replicas
from tallystick_gateway.runtime.recovery import recover
from tallystick_gateway.runtime.reload import Reloader
from tallystick_gateway.runtime.supervisor import (
    Worker,
)
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import journal_path, lock_directory
from tallystick_gateway.store.encryption import SECRET_FILE, SECRET_VARIABLE
from tallystick_gateway.top_up import TopUps
from tallystick_gateway.upstreams.client import Upstreams

_LOG: Final = logging.getLogger("tallystick.gateway")
# From this rules version on, a refusal by a limit says whether holds are the cause.
_LIMITS_REPORT_HOLDS: Final = 3
_ALONE: Final = Worker()


async def open_service(
    stack: AsyncExitStack,
    settings: Settings,
    upstreams: Upstreams | None = None,
    worker: Worker = _ALONE,
    *,
    releases: bool = False,
) -> Service:
    """Starts the gateway's components other than the HTTP server, and settles the holds that an
    earlier process left open.

    `stack` closes it, after the pending charges. `upstreams` is asked for token counts; None if
    another program calls the model servers. `releases` is `Gateway`'s `releases_strangers`.

    Raises:
        ConfigurationError, TallystickError: See `Gateway`.
    """
    directory = settings.directory
    if worker.socket is None:
        stack.callback(os.close, lock_directory(directory, was_moved=releases))
    database = await asyncio.to_thread(Database, directory, settings.database)
    stack.callback(database.close)
    client = await stack.enter_async_context(
        AsyncClient.from_profile(
            settings.profile,
            key=settings.file(settings.key),
            read_deadline_s=limits.RESERVE_DEADLINE_S,
        )
    )
    own, unit = await own_provider(client, settings)
    await asyncio.to_thread(database.bind, own.payee.account.hex())
    if os.environ.get(SECRET_VARIABLE) and (directory / SECRET_FILE).exists():
        _LOG.warning("The file `secret` is still in use. Run `tallystick gateway rotate-secret`.")
    keys = await asyncio.to_thread(ApiKeys, directory, database=database)
    state = SharedState(keys, is_shared=database.is_remote or worker.count > 1)
    stack.callback(state.close)
    await state.poll()
    reports_holds = (await client.status()).rules_version >= _LIMITS_REPORT_HOLDS
    queue = WaitQueue(limits_report_holds=reports_holds, is_shared=state.is_shared)
    journal = Journal(journal_path(directory, worker.index))
    holds = Holds(client, journal, queue)
    x402 = X402(client.ledger_id, unit) if settings.x402 else None
    service = Service(settings, state, Catalog(client, own, unit), holds, upstreams, x402)
    syncs = database.is_remote and worker.index == 0
    reloader = Reloader(service, worker.file_settings, syncs_replicas=syncs)
    await reloader.start()
    publisher = settings.console and upstreams and Publisher(service, upstreams, worker.index)
    if publisher:
        stack.push_async_callback(publisher.close)  # after the last charges
    stack.push_async_callback(holds.close)
    await recover(service, is_first=worker.is_first, releases=releases)
    _add_gauges(service, queue)
    if settings.metrics is not None and worker.socket is None:
        stack.enter_context(metrics.serving(settings.metrics, service.metrics.registry))
    publishes = worker.index == 0 and not replicas.is_replica(directory)
    housekeeping = Housekeeping(service, collects=worker.index == 0, publishes=publishes)
    await housekeeping.start()
    jobs = (
        reloader.run,
        service.monitor.run,
        housekeeping.run,
        *([publisher.run] if publisher else []),
    )
    for job in (*jobs, state.poll_forever, state.write_conversations):
        background.start(stack, job)
    if settings.top_up and upstreams and settings.console is None and worker.index == 0:
        background.start(stack, partial(_retry_top_ups, service))  # else the console does
    return service


def _add_gauges(service: Service, queue: WaitQueue) -> None:
    gauge, holds, state = service.metrics.gauge, service.holds, service.state
    gauge("waiting", "Calls that wait for money", lambda: queue.waiting)
    gauge("ending", "Holds that the ledger has not ended yet", lambda: holds.ending)
    gauge("ledger_away", "1 while the ledger is unreachable", lambda: holds.is_unreachable)
    gauge(
        "database_away",
        "1 while the database is unreachable or read-only",
        lambda: state.is_unreachable or state.is_read_only,
    )
    gauge("uncharged", "Calls that were not charged", lambda: holds.uncharged)
    gauge("journal_full", "1 while the journal cannot be written", lambda: holds.journal.is_full)


async def _retry_top_ups(service: Service) -> None:
    database = service.state.keys.database
    await TopUps(service.holds.client, database, service.settings).retry_forever()


async def own_provider(client: AsyncClient, settings: Settings) -> tuple[Provider, UnitId]:
    row = await client.accounts.get(settings.account)
    if row is None or row.owner != client.principal:
        raise ConfigurationError(
            f"The key {settings.key} does not belong to the owner of {settings.account}.",
            advice="Run `tallystick gateway init`, which creates an account and a key for it.",
        )
    cards = RateCards(client, client.principal, row.unit)
    own = Provider(settings.name, Payee(row.account, client.signer), cards)
    if settings.price_key and (settings.quoted_names or settings.file(settings.price_key).exists()):
        signer = read_key_file(settings.file(settings.price_key)).signer(client.principal)
        own.quotes = Quotes(client, signer, row.unit, settings.unit)
    return own, row.unit
