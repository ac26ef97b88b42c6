"""Runs a shop: checks it, starts its nodes and its gateway, and looks after them and the backup."""

import asyncio
import errno
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from tallystick import AsyncClient, ConfigurationError, TallystickError
from tallystick.environment import MACHINE
from tallystick_admin.errors import NodeFailedError
from tallystick_cli.support.output import CommandFailed
from tallystick_cluster import manage
from tallystick_cluster.layout import CLUSTER_FILE, write_client_profile
from tallystick_cluster.shop import backup, contents, limits, node_problems, nodes, rollback, setup
from tallystick_cluster.shop.backup import ERRORS, BackupProcess
from tallystick_cluster.shop.directory import CUSTODY_SEED, Progress, Shop
from tallystick_cluster.shop.fencing import Fence, ShopReplacedError, require_stopped
from tallystick_cluster.shop.rollback import ShopOutdatedError
from tallystick_gateway import ApiKeys, Settings, background
from tallystick_gateway.cli.audit import command_actor
from tallystick_gateway.customers import custody
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.monitoring.problem_list import announce, clock_jump
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.runtime import server
from tallystick_gateway.store import status
from tallystick_gateway.store.audit_log import acting_as
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import lock_directory
from tallystick_proto.clock import MonotonicEvent

_LOG: Final = logging.getLogger("tallystick.shop")
_T = TypeVar("_T")
# Causes outside of the shop's files. They are texts, because a node reports them in its log.
_NOT_DAMAGE: Final = (
    *map(os.strerror, (errno.EACCES, errno.EAGAIN, errno.EDQUOT, errno.EMFILE)),
    *map(os.strerror, (errno.ENOMEM, errno.ENOSPC, errno.EPERM, errno.EROFS)),
    "cannot listen on",
    "already running",
    "this release supports only",
)


@dataclass(frozen=True, slots=True)
class StartOptions:
    """The options of one start. `plan` is None if the shop is already set up."""

    plan: setup.ShopPlan | None = None
    backup: str = ""
    host: str = ""
    releases: bool = False
    replaces_lost_backup: bool = False
    backup_link: str = ""

    def is_new_backup(self, shop: Shop) -> bool:
        return self.backup not in {"", shop.state.backup}


def run(shop: Shop, options: StartOptions, on_ready: Callable[[Settings], None]) -> None:
    """Runs a shop, whose lock the caller holds, until SIGTERM, SIGHUP or SIGINT.

    Raises:
        ShopReplacedError: Another shop has taken its place, before or while it ran.
        ShopOutdatedError: It is older than its backup.
    """
    with running_ledger(shop, options) as settings, closing(_Monitor(shop)) as monitor:

        def ready(_url: str) -> None:
            if shop.state.is_just_restored:
                shop.save_state(is_just_restored=False)
            # Only now, so that files that cannot start a shop are not backed up.
            monitor.start(has_webhook=settings.webhook is not None)
            on_ready(settings)

        releases = options.releases or shop.state.is_just_restored
        with advising_restore(shop, about=str(shop.gateway)):
            server.run(settings, releases_strangers=releases, ready=ready)
    if monitor.why_stopped:
        with advising_restore(shop):
            raise monitor.why_stopped


@contextmanager
def running_ledger(shop: Shop, options: StartOptions) -> Iterator[Settings]:
    """Checks or sets up the shop, runs its nodes, and yields the settings for its gateway."""
    reached = Progress()
    if options.plan is None:
        reached = check(shop, options)
    elif not (shop.directory / CLUSTER_FILE).exists():
        setup.create_ledger(shop)
    with ExitStack() as stack:
        stack.callback(lambda: manage.stop_nodes(shop.layout))  # nodes may be added meanwhile
        with advising_restore(shop):
            nodes.require_certificates(shop)
            nodes.start_nodes(shop)
            nodes.wait_for_leader(shop)
            _compare_with_backup(shop, reached.last_sequence)
        setup.back_up_node_keys(shop)
        with acting_as(command_actor()):
            if options.plan is not None:
                setup.set_up(shop, options.plan)
            settings = Settings.load(shop.gateway)
            backup.require_if_public(shop, settings, options.backup)  # after an interrupted set-up
            if options.host:
                nodes.set_host(shop, options.host)
            if shop.state.is_just_restored:
                asyncio.run(_recover_customers(shop, settings))
        if options.is_new_backup(shop):
            _change_backup(shop, options.backup)
        if options.backup_link:
            shop.save_state(backup_link=options.backup_link)
        write_client_profile(shop.layout)
        yield settings


def _change_backup(shop: Shop, location: str) -> None:
    """Turns on a backup. The former backup learns of it, because its heartbeat now stops."""
    former = Fence(shop) if shop.state.backup else None
    reached = shop.progress
    backup.turn_on(shop, location)
    if former:
        with suppress(*ERRORS, TallystickError):  # often, the former backup is lost
            _with_timeout(partial(former.leave, location, reached))


def check(shop: Shop, options: StartOptions) -> Progress:
    """Raises unless the shop's files are intact and current. Returns how far its backup has got."""
    with advising_restore(shop):
        keeps_backup = bool(shop.state.backup) and not options.is_new_backup(shop)
        settings = contents.load_settings(shop, has_backup=keeps_backup)
        contents.check_journal(shop)
    backup.require_if_public(shop, settings, options.backup)
    if shop.state.why_replaced:
        raise ShopReplacedError(shop, shop.state.why_replaced)
    reached = _consult_backup(shop, options)
    with advising_restore(shop), suppress(DatabaseUnavailable):  # the gateway waits for PostgreSQL
        contents.check_database(shop, reached.audit_entry)
    was_moved = options.releases or shop.state.is_just_restored
    try:
        os.close(lock_directory(shop.gateway, was_moved=was_moved))
    except ConfigurationError as error:
        error.advice = f"If no other will run again, run {shop.command_line('--release')} once."
        raise
    if options.releases:
        shop.save_state(released_ns=max(time.time_ns(), shop.state.released_ns + 1))
    return reached


def _consult_backup(shop: Shop, options: StartOptions) -> Progress:
    state, layout = shop.state, shop.layout
    if not state.backup:
        return Progress()
    by_hand_ns = (nodes.last_restore_ns(layout.node_directory(x.raft_id)) for x in layout.nodes)
    if (restored_ns := max(by_hand_ns, default=0)) > state.restored_ns:  # by `tallystick restore`
        shop.save_state(restored_ns=restored_ns, restore_point=None)
        shop.save_progress(Progress())
    fence, heartbeat, is_missing, failure = Fence(shop), None, False, ""
    try:
        if options.replaces_lost_backup and not options.is_new_backup(shop):
            _with_timeout(partial(backup.create_archive, shop, state.backup))
        heartbeat = _with_timeout(fence.require_not_replaced)
        is_missing = not _with_timeout(fence.files.exists)
    except ShopReplacedError:
        raise
    except (*ERRORS, TallystickError) as error:
        failure = backup.describe_error(error)
        _LOG.warning("Cannot read the backup %s: %s", state.backup, failure)
    if heartbeat and (options.releases or not fence.has_written(heartbeat)):
        require_stopped(fence.files, heartbeat)
    if options.is_new_backup(shop):
        return Progress()
    with suppress(OSError):  # the backup process finds the same a moment later
        found = {"is_missing": is_missing, "error": failure}
        shop.save_progress(shop.progress.model_copy(update=found))
    known = [shop.progress, heartbeat.progress] if heartbeat else [shop.progress]
    return max(known, key=lambda each: (each.copy_number, each.last_sequence))


def _compare_with_backup(shop: Shop, last_sequence: int) -> None:
    """Raises `ShopOutdatedError`. An earlier finding stands until the backup disproves it."""
    if not last_sequence:
        return
    rollback.require_records(shop, last_sequence, checkpoint="")
    if not (shop.progress.error or shop.progress.is_missing):
        try:
            files = Fence(shop).files
            manifest = _with_timeout(files.read_manifest)
            rollback.require_records(shop, last_sequence, manifest.checkpoint)
            if shop.progress.why_outdated and (copy := _with_timeout(files.newest_copy)):
                rollback.require_copy(shop, shop.progress, copy.header)
        except ShopOutdatedError:
            raise
        except (*ERRORS, TallystickError):
            pass  # the backup process meets the same error, and reports it
        else:
            with suppress(OSError):
                shop.save_progress(shop.progress.model_copy(update={"why_outdated": ""}))
    if shop.progress.why_outdated:
        raise ShopOutdatedError(shop.progress.why_outdated)


async def _recover_customers(shop: Shop, settings: Settings) -> None:
    """Adds the managed customers that have money on the ledger, but are newer than the database."""
    try:
        seed = custody.read_seed(shop.offline_folder / CUSTODY_SEED)
    except ConfigurationError as error:
        _LOG.warning("Cannot look for customers that the database lacks: %s", error.details)
        return
    with closing(Database(shop.gateway)) as database:
        keys = ApiKeys(shop.gateway, database=database)
        key_file = settings.file(settings.key)
        async with AsyncClient.from_profile(settings.profile, key=key_file) as client:
            teams = Customers(client, keys, settings)
            for customer, _ in await custody.recover(teams, seed, limits.CUSTODY_GAP):
                _LOG.warning(
                    "The customer %s has money, but its name and API keys are lost. Give it a new "
                    "key in the console.",
                    customer.name,
                )


@contextmanager
def advising_restore(shop: Shop, *, about: str = "") -> Iterator[None]:
    """Adds the command for a restore to the errors of lost or damaged files.

    With `about`, only an error that names this path counts.
    """

    def advice_for(cause: str, without_backup: str = "") -> str:
        would_help = about in cause and not any(each in cause for each in _NOT_DAMAGE)
        return (shop.restore_advice() or without_backup) if would_help else ""

    try:
        yield
    except ConfigurationError as error:
        error.advice = f"{error.advice} {advice_for(error.details)}".strip()
        raise
    except NodeFailedError as error:
        without_backup = (
            "If the node's files are lost, put back your own copy of the shop's folder. The shop "
            "has no backup that `tallystick shop --restore` could use."
        )
        raise CommandFailed(f"{error}.", advice=advice_for(str(error), without_backup)) from error


def _with_timeout(job: Callable[[], _T]) -> _T:
    """Runs a job that may hang, as on a lost network disk. Raises `TimeoutError` if it does."""
    result = Future[_T]()

    def work() -> None:
        try:
            result.set_result(job())
        except Exception as error:  # noqa: BLE001 - the caller gets it
            result.set_exception(error)

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(limits.BACKUP_TIMEOUT_S)
    if not result.done():
        raise TimeoutError("it does not respond")
    return result.result()


class _Monitor:
    """Threads beside the gateway. Each job has its own, because storage and nodes may hang.

    Attributes:
        why_stopped: Why the monitor has stopped the gateway, if it has.
    """

    def __init__(self, shop: Shop) -> None:
        self.why_stopped: TallystickError | None = None
        self._shop = shop
        self._state = shop.state
        self._fence = Fence(shop)
        self._process = BackupProcess(shop.directory)
        self._restarter = nodes.NodeRestarter(shop)
        self._started_ns = MACHINE.now_ns()
        self._of_nodes: list[Problem] = []
        self._last_findings: set[str] = set()
        self._reported: set[str] = set()
        self._has_webhook = False
        self._stack = ExitStack()
        self._is_closing = False

    def start(self, *, has_webhook: bool = False) -> None:
        """Starts the parts, which `close` stops in the opposite order."""
        self._has_webhook = has_webhook
        if self._state.backup:
            self._start_thread(self._beat)
            self._start_thread(self._watch_progress)
            self._process.ensure_running()
            self._stack.callback(self._process.stop)
        self._start_thread(self._watch)

    def close(self) -> None:
        self._is_closing = True
        self._stack.close()

    def _start_thread(self, job: Callable[[threading.Event], None]) -> None:
        stop = MonotonicEvent()
        supervised = partial(background.supervise_blocking, partial(job, stop))
        thread = threading.Thread(target=supervised, daemon=True)
        thread.start()
        self._stack.callback(thread.join, limits.BACKUP_TIMEOUT_S)
        self._stack.callback(stop.set)

    def _beat(self, stop: threading.Event) -> None:
        while True:
            is_running = not stop.is_set()
            try:
                self._fence.write_heartbeat(is_running=is_running)
            except (ShopReplacedError, ShopOutdatedError) as error:
                self._stop_selling(error)
                return
            except (*ERRORS, TallystickError):
                pass  # the backup process meets the same error, and reports it
            if not is_running:
                return
            stop.wait(limits.HEARTBEAT_EVERY_S)

    def _watch_progress(self, stop: threading.Event) -> None:
        while not stop.wait(limits.PROGRESS_CHECK_EVERY_S):
            if reason := self._shop.progress.why_outdated:
                self._stop_selling(ShopOutdatedError(reason))
                return

    def _stop_selling(self, reason: TallystickError) -> None:
        is_first, self.why_stopped = self.why_stopped is None, self.why_stopped or reason
        if is_first and not self._is_closing:
            os.kill(os.getpid(), signal.SIGTERM)

    def _watch(self, stop: threading.Event) -> None:
        while not stop.is_set():
            with suppress(*ERRORS, TallystickError):
                if self._state.backup:
                    self._process.ensure_running()
                self.check()
                nodes.refresh_members(self._shop)
            stop.wait(limits.NODE_CHECK_EVERY_S)

    def check(self) -> None:
        """Restarts the nodes that are down, and publishes the shop's problems."""
        problems = clock_jump()
        if of_backup := backup.find_problem(self._shop, self._state.backup, self._started_ns):
            problems.append(of_backup)
        if notice := backup.restore_notice(self._state):
            problems.append(notice)
        try:
            problems += self._restarter.check()
            problems += self._check_nodes()
        finally:  # a damaged file must not hide that it has stopped the backup
            self._publish(problems)

    def _check_nodes(self) -> list[Problem]:
        """Returns what the nodes report. During a clock jump, certificates only seem to expire."""
        if not clock_jump():
            probes = node_problems.probe(self._shop) if nodes.any_responds(self._shop) else []
            found = node_problems.find(self._shop, probes)
            if not clock_jump():
                # A general finding must last for two checks, which an election does not.
                self._of_nodes = [
                    each
                    for each in found
                    if each.kind is not ProblemKind.LEDGER_FINDING or each.id in self._last_findings
                ]
                self._last_findings = {each.id for each in found}
        return self._of_nodes

    def _publish(self, problems: list[Problem]) -> None:
        new = [each for each in problems if each.id not in self._reported]
        for problem in new:
            _LOG.warning("%s", problem)
        with closing(Database(self._shop.gateway)) as database:
            status.write_problems(database, problems, reporter=status.SHOP_REPORTER)
            for problem in new if self._has_webhook else ():
                announce(database, problem, MACHINE.now_ns())
        self._reported = {each.id for each in problems}
