"""Wires a node's components together, and starts and stops them.

Startup opens the store (rejecting a foreign or incomplete directory), loads the latest snapshot,
replays the committed entries after it, and starts Raft and then the services. Shutdown transfers
leadership, ends open calls, applies all committed entries and writes a snapshot. Killing the
process at any point is equally safe; the next start just takes longer.
"""

import asyncio
import importlib.metadata
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import asdict
from functools import partial

import structlog
from tallystick_core import Applied

from tallystick_ledger import rules
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import encode_all
from tallystick_ledger.ids import LedgerId
from tallystick_node.admin.certificate_updates import CertificateUpdates
from tallystick_node.applying.apply import Applier
from tallystick_node.applying.cited_payments import read_first_cited_block
from tallystick_node.applying.operator_keys import find_active_operator, operator_view
from tallystick_node.applying.replay import rebuild_state
from tallystick_node.applying.signatories import encode_powers, read_signatories
from tallystick_node.archive.node_archive import NodeArchive
from tallystick_node.archive.old_log import attach
from tallystick_node.archive_jobs import ArchiveJob
from tallystick_node.clients.audited_calls import AuditedCalls
from tallystick_node.clients.authentication import Authenticator
from tallystick_node.clients.capacity import Capacity
from tallystick_node.clients.certificates_service import CertificatesService
from tallystick_node.clients.changes_service import ChangesService
from tallystick_node.clients.direct_connections import DirectConnections
from tallystick_node.clients.grpc_server import ClientServer
from tallystick_node.clients.health import Health, LastBackup
from tallystick_node.clients.health_service import HealthService
from tallystick_node.clients.history_service import HistoryService
from tallystick_node.clients.idempotency_service import IdempotencyService
from tallystick_node.clients.ledger_service import LedgerService
from tallystick_node.clients.log_service import LogService
from tallystick_node.clients.lost_nodes import LostNodes
from tallystick_node.clients.market_service import MarketService
from tallystick_node.clients.membership_service import MembershipProofService
from tallystick_node.clients.monitoring_service import MonitoringService
from tallystick_node.clients.operator_service import OperatorService
from tallystick_node.clients.proofs_service import ProofService
from tallystick_node.clients.reflection import enable_reflection
from tallystick_node.clients.rows_service import RowService
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.block_continuity import newest_rules
from tallystick_node.consensus.citation_callbacks import CitationCallbacks
from tallystick_node.consensus.replica import ChainTip, Replica, Role
from tallystick_node.consensus.upgrade_check import is_unapproved_upgrade
from tallystick_node.environment import THIS_MACHINE, Environment
from tallystick_node.errors import StartRefusedError
from tallystick_node.fair_queue import ConnectionTable
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import (
    ENVELOPE_READERS,
    STOP_GRACE_S,
)
from tallystick_node.listener import listen_error
from tallystick_node.metrics import NodeMetrics, serve_metrics
from tallystick_node.peers.certificates import (
    current_credentials,
    trusted_authorities,
    watch_certificate,
)
from tallystick_node.peers.connections import Connections
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.peers.restore_epochs import (
    check_not_absent,
    check_replaced,
    check_restoration_signatures,
)
from tallystick_node.process_setup import processor_count
from tallystick_node.reading.audit_log import TRAIL_FILE, AuditLog
from tallystick_node.reading.history_pages import HistoryReads
from tallystick_node.reading.membership_proofs import MembershipProofs
from tallystick_node.reading.proofs import Proofs, check_signed_tree
from tallystick_node.reading.reads import Reads
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.reading.state_digest import StateDigests, set_state
from tallystick_node.reading.watch_dispatcher import WatchDispatcher
from tallystick_node.storage import Store
from tallystick_node.storage.database import Database
from tallystick_node.storage.disk_monitor import DiskMonitor
from tallystick_node.storage.rules_version_guard import refuse_draft
from tallystick_node.writing.daily_write_quota import DailyWriteQuota
from tallystick_node.writing.duplicate_lookup import DuplicateLookup
from tallystick_node.writing.full_disk_admission import FullDiskAdmission
from tallystick_node.writing.membership_changes import MembershipChanger
from tallystick_node.writing.old_corrections import OldCorrections
from tallystick_node.writing.pipeline import Pipeline
from tallystick_node.writing.prefetch import Prefetcher
from tallystick_node.writing.tick_proposer import Ticker
from tallystick_node.writing.verify import Verifier
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

log = structlog.get_logger(__name__)
VERSION = importlib.metadata.version("tallystick")


class Node:
    def __init__(
        self,
        config: NodeConfig,
        identity: NodeIdentity,
        *,
        environment: Environment = THIS_MACHINE,
        connections: type[Connections] = Connections,
        database: type[Database] = Database,
    ) -> None:
        """Creates the node without opening its store or any port."""
        self.config = config
        self._environment, self._connections, self._rows = environment, connections, database
        self.identity = identity
        self.genesis = identity.genesis
        self.metrics = NodeMetrics()
        self.connections = ConnectionTable(environment.monotonic_s)
        self.metrics.pools.capacities = self.connections.capacities
        self.membership = config.membership(identity.genesis)
        self.lost_nodes = LostNodes(self.genesis.ledger_id, self.membership, config.raft_id)
        self.archive: NodeArchive | None = None
        if config.archive is not None:
            self.archive = NodeArchive(config, config.archive, identity, self.metrics, environment)
        self._started_s = environment.monotonic_s()
        self._tasks: list[asyncio.Task[None]] = []
        self.stopped = asyncio.Event()

    # -- lifecycle -------------------------------------------------------------------------------

    def _open_store(self) -> None:
        """Opens and locks the store, and refuses to go on if a restore has excluded this node."""
        self.store = Store.open(
            self.config.directory / DATABASE_DIRECTORY, self.identity, database=self._rows
        )
        check_replaced(self.config.directory)  # only now: it needs the store's lock
        check_not_absent(self.identity, self.store.recovery)

    async def start(self, on_open: Callable[[Store], Awaitable[None]] | None = None) -> None:
        """Opens the store, calls `on_open`, replays the log, and starts Raft and the services."""
        identity, environment = self.identity, self._environment
        now_s = environment.monotonic_s
        self._open_store()
        applied = await self._replay(on_open)
        self.membership = self._recovered_membership()
        self._warn_of_unknown_nodes()
        self.lost_nodes.membership = self.membership
        recovered, operators = self.kernel.status(), operator_view(self.kernel)
        present = read_signatories(self.kernel, identity.genesis)
        check_restoration_signatures(identity, present, self.membership, recovered.next_sequence)
        log.info("recovered", applied_index=applied, next_sequence=recovered.next_sequence)
        self.verifier = self._make_verifier()
        self.replica = Replica(
            self.config,
            identity,
            self.membership,
            self.store,
            applied_index=applied,
            applied_tip=ChainTip(
                recovered.next_sequence, recovered.min_next_timestamp_ns, recovered.log_version
            ),
            metrics=self.metrics,
            sign_checkpoint=self._sign_checkpoint,
            environment=environment,
            connections=self._connections,
            operators=operators,
            is_unapproved_upgrade=partial(is_unapproved_upgrade, self.kernel),
        )
        self.disk_monitor = DiskMonitor(
            self.store, self.metrics, self.replica.eligibility.yield_for_full_disk, now_s
        )
        self._make_readers(applied)
        self._connect_archive()
        self.write_quota = DailyWriteQuota(self.kernel, self.config.work.daily_log_bytes, now_s)
        self._make_pipeline()
        self.ticker = Ticker(
            pipeline=self.pipeline,
            kernel=self.kernel,
            ledger_id=LedgerId(identity.ledger_id),
            signing_key=identity.ledger_key,
            max_lifetime_ns=self.genesis.max_lifetime_ns,
            clock_ns=self._ledger_now_ns,
            entropy=environment.random,
            undecided_until_ns=lambda: max(
                self.duplicate_lookup.undecided_until_ns,
                self.replica.connections.excluded_by_restore_ns,
            ),
            awaits_deletion=lambda: self.archive is not None and self._is_storage_full(),
        )
        self.applier = self._make_applier(applied)
        self.replica.listen(
            committed=(self.pipeline.on_committed, self.applier.put),
            leading=(self.pipeline.leadership_changed, self.ticker.leadership_changed),
            citations=self._citation_callbacks(),
        )
        await self.replica.start()
        try:
            await self._serve()
        except StartRefusedError:
            # The peer server is already running, and must not outlive the failed start.
            await self.stop()
            raise
        self._start_jobs()
        log.info("serving", address=self.config.listen_client, raft_id=self.config.raft_id)

    def _start_jobs(self) -> None:
        loop = asyncio.get_running_loop()
        jobs = {
            "pipeline": self.pipeline.run(),
            "ticker": self.ticker.run(),
            "members": self._make_member_changer().run(),
            "steps": self.membership_proofs.run(),
            "authorities": self.certificate_updates.watch_retired_cas(
                lambda: self.membership_proofs.history
            ),
            "disk": self.disk_monitor.run(),
            "certificate": watch_certificate(self.identity),
        }
        if self.archive is not None:
            jobs["room for deletion"] = self.archive.keep_room_for_deletion()
            jobs["archive"] = self.archive.run(
                lambda: self.membership_proofs.history, lambda: self.membership
            )
        self._tasks = [loop.create_task(self._exit_on_failure(*job)) for job in jobs.items()]

    async def _replay(self, on_open: Callable[[Store], Awaitable[None]] | None) -> int:
        """Rebuilds the state from the store, and returns the last applied index."""
        if self.archive is None:
            attach(self.store, self.config)  # refuses a store that has a base
        else:
            await self.archive.open(self.store)
        if on_open is not None:
            await on_open(self.store)
        self._refuse_draft_rules()
        genesis = self.identity.genesis_bytes
        replay = ArchiveJob(
            partial(rebuild_state, genesis, self.store, environment=self._environment)
        )
        self.kernel, applied, self.history = await replay.run(
            partial(asyncio.get_running_loop().run_in_executor, None)
        )
        check_signed_tree(self.store)
        return applied

    def _refuse_draft_rules(self) -> None:
        log_end_first = range(self.store.last_index, self.store.base_index, -1)
        rules = newest_rules(self.store.payload(index) or b"" for index in log_end_first)
        refuse_draft(self.config.directory, rules or self.genesis.rules_version)

    def _recovered_membership(self) -> Membership:
        """Returns the membership in the state rebuilt at startup."""
        return self.config.membership(self.genesis, self.kernel.nodes())

    def _warn_of_unknown_nodes(self) -> None:
        """Warns about configured nodes and addresses that the ledger does not have."""
        membership, own = self.membership, self.config.raft_id
        strangers = sorted(self.config.nodes.keys() - membership.known.keys())
        if strangers and own in membership.known:
            log.warning("node.toml lists nodes that are not members", raft_ids=strangers)
        members = membership.members.values()
        if differing := [each.raft_id for each in members if self.config.overrides_address(each)]:
            log.warning("node.toml and the ledger have different addresses", raft_ids=differing)

    def _make_member_changer(self) -> MembershipChanger:
        """Creates the component that proposes membership changes while leader."""
        return MembershipChanger(
            raft_id=self.config.raft_id,
            membership=lambda: self.membership,
            proposer=self.replica,
            witness=self.replica.eligibility,
            submit=lambda step: self.pipeline.submit(
                self.ticker.envelope(self._ledger_now_ns(), step)
            ),
        )

    def _make_verifier(self) -> Verifier:
        work, cores = self.config.work, processor_count()
        return Verifier(
            self.kernel,
            threads=work.threads(cores),
            fast_path_threads=work.fast_path_threads(cores),
            entropy=self._environment.random,
        )

    def _make_applier(self, applied_index: int) -> Applier:
        return Applier(
            kernel=self.kernel,
            store=self.store,
            history=self.history,
            applied_index=applied_index,
            on_applied=self._on_applied,
            metrics=self.metrics.write_path,
            checkpoint_every_bytes=self.config.work.checkpoint_every_bytes,
            threads=self.config.work.threads(processor_count()),
            environment=self._environment,
            count_quota=self.write_quota.charge,
            on_new_nodes=self._on_new_nodes,
            is_awaited=lambda: self.reads.is_waiting or self.replica.role is not Role.FOLLOWER,
            may_apply_now=lambda: self.replica.may_propose and not self.replica.uncommitted_entries,
            fetch_citations=self.archive.citations.fetch_for_apply if self.archive else None,
        )

    def _connect_archive(self) -> None:
        """Creates the prefetcher, and connects the archive's background work if there is any.

        A node without `[archive]` needs a prefetcher too: it answers the leader from its own log.
        """
        read_local = partial(read_first_cited_block, self.store)
        self.prefetcher = Prefetcher(
            raft_id=self.config.raft_id,
            store=self.store,
            reads=self.reads,
            replica=self.replica,
            pool=self.lookup_pool,
            membership=lambda: self.membership,
            read=read_local if self.archive is None else self.archive.read_for_prefetch,
        )
        if self.archive is not None:
            self.archive.connect(self.replica, self.reads, self.prefetcher)

    def _citation_callbacks(self) -> CitationCallbacks:
        of_prefetcher = self.prefetcher.on_frame, self.prefetcher.forget_confirmations
        if self.archive is None:
            return CitationCallbacks(*of_prefetcher)
        return CitationCallbacks(*of_prefetcher, keep=self.archive.citations.has_citations)

    def _make_pipeline(self) -> None:
        may_lack_log = self.config.archive is not None or self.store.has_signed
        self.pipeline: Pipeline = Pipeline(
            proposer=self.replica,
            verifier=self.verifier,
            duplicate_lookup=self.duplicate_lookup,
            metrics=self.metrics.write_path,
            clock_ns=self._ledger_now_ns,
            leader_hint=self.leader_hint,
            connections=self.connections,
            yields_leadership=self.replica.eligibility.yield_if_clock_slow,
            clock_jump_left_ms=self._environment.clock_jump_left_ms,
            full_disk=FullDiskAdmission(
                is_full=self._is_storage_full,
                find_operator=partial(find_active_operator, self.kernel),
                margin_bytes=lambda: self.store.disk_space.margin_bytes,
            ),
            write_quota=self.write_quota,
            old_corrections=OldCorrections(
                self.kernel, self.store, self.reads, self.prefetcher, may_lack_log
            ),
            on_failure=self.replica.request_failed,
            all_know_rules=lambda version: self.replica.eligibility.all_support_rules(
                version, self.lost_nodes.for_version(version)
            ),
        )

    def _make_readers(self, applied_index: int) -> None:
        """Creates the components that serve reads and proofs."""
        self.reads = Reads(
            kernel=self.kernel,
            store=self.store,
            source=self.replica,
            applied_index=applied_index,
            on_wait=self._on_read_blocked,
            monotonic_s=self._environment.monotonic_s,
        )
        self.history_reads = HistoryReads(
            kernel=self.kernel,
            store=self.store,
            history=self.history,
            blocks=self.reads.blocks,
            monotonic_s=self._environment.monotonic_s,
        )
        self.watches = WatchDispatcher(self.reads, self.history)
        self.metrics.register_gauge(
            "history_unwritten_records", lambda: self.history.unwritten_records
        )
        self.health = Health(
            self.identity,
            self.replica,
            self.reads,
            self.store.disk_space,
            last_backup=LastBackup(
                self.config.directory,
                self._environment.clock_ns,
                lambda: encode_powers(self.kernel, self.genesis),
            ),
            membership=lambda: self.membership,
            metrics=self.metrics,
        )
        self.proofs = Proofs(
            identity=self.identity, store=self.store, monotonic_s=self._environment.monotonic_s
        )
        self.membership_proofs = MembershipProofs(
            directory=self.config.directory,
            genesis=self.genesis,
            authorities=lambda: trusted_authorities(self.identity),
            store=self.store,
            reads=self.reads,
            proofs=self.proofs,
            membership=lambda: self.membership,
            ask=self.replica.connections.request_checkpoint,
        )
        self.certificate_updates = CertificateUpdates(self.identity)
        self.lookup_pool = FairThreadPool(ENVELOPE_READERS, "envelopes")
        self.duplicate_lookup = DuplicateLookup(
            kernel=self.kernel,
            store=self.store,
            wait=self.reads.wait_for_sequence,
            on_failure=self.replica.request_failed,
            monotonic_s=self._environment.monotonic_s,
        )
        self.audit_log = AuditLog(
            self.config.directory / TRAIL_FILE,
            self.store.disk_space.has_room_for_audit_log,
            self._environment,
        )

    async def _serve(self) -> None:
        """Starts the client gRPC server, the direct TLS listener and the metrics server."""
        self.server = ClientServer(self.connections, self.metrics.count_refusal)
        self.direct_connections = DirectConnections(self.identity, self.pipeline)
        self.authenticator = Authenticator(
            ledger_id=LedgerId(self.identity.ledger_id),
            kernel=self.kernel,
            log_time_ns=lambda: self.reads.log_time_ns,
            clock_ns=self._environment.clock_ns,
            clock_jump_ns=self._environment.clock_jump_ns,
            witness=AuditedCalls(self.kernel, self.audit_log.append, self.reads.find_principal),
            on_failure=self.replica.request_failed,
        )
        common = (self.reads, self.authenticator, self.kernel)
        restorations = encode_all(self.identity.restorations).encode()
        capacity = Capacity(self.kernel, self.write_quota, self.disk_monitor, self.metrics)
        services = (
            LedgerService(
                *common,
                pipeline=self.pipeline,
                direct_connections=self.direct_connections,
                status=self.status,
                max_lifetime_ns=self.genesis.max_lifetime_ns,
                digests=StateDigests(self.kernel, self.status),
                lookups=self.lookup_pool,
                nodes=lambda: self.membership.table,
            ),
            RowService(*common),
            HistoryService(*common, history=self.history_reads),
            IdempotencyService(*common, lookups=self.lookup_pool),
            ChangesService(
                *common, history=self.history_reads, watches=self.watches, restorations=restorations
            ),
            MarketService(*common, store=self.store),
            ProofService(
                *common,
                history=self.history_reads,
                proofs=self.proofs,
                restorations=restorations,
            ),
            MembershipProofService(*common, steps=self.membership_proofs),
            CertificatesService(
                *common,
                offers=self.certificate_updates,
                proofs=self.membership_proofs.proofs,
                named=lambda: self.membership_proofs.history.authorities_by_age,
            ),
            OperatorService(
                *common,
                trail=self.audit_log,
                store=self.store,
                lookups=self.lookup_pool,
                raft_id=self.config.raft_id,
                lost_nodes=self.lost_nodes,
            ),
            LogService(*common, store=self.store, lookups=self.lookup_pool, sign=self._sign_epoch),
            MonitoringService(
                *common,
                health=self.health,
                capacity=capacity,
                old_log=self.archive.report if self.archive else lambda: None,
            ),
            HealthService(self.health, self.server.services),
        )
        self.server.add_generic_rpc_handlers(tuple(each.handler() for each in services))
        if self.config.reflection:
            enable_reflection(self.server)
        self._listen()

    def _listen(self) -> None:
        try:
            self.server.listen(
                self.config.listen_client, lambda: current_credentials(self.identity).client_port
            )
        except OSError as error:
            raise listen_error("listen_client", self.config.listen_client, error) from error
        if self.config.direct_address:
            try:
                self.direct_connections.open(self.config.direct_address)
            except OSError as error:
                raise listen_error("listen_links", self.config.direct_address, error) from error
        if self.config.listen_metrics is not None:
            serve_metrics(self.metrics, self.config.listen_metrics, self.health.check_from_thread)
            self.health.start_checks()

    async def stop(self) -> None:
        """Shuts down gracefully: finishes accepted requests, then writes a snapshot."""
        if self.stopped.is_set():
            return
        log.info("stopping")
        self.health.stop()
        # Transfer leadership first: draining open calls is slow, and would stall all writes.
        await self.replica.transfer_leadership()
        await asyncio.gather(self.server.stop(STOP_GRACE_S), self.direct_connections.close())
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            with suppress(asyncio.CancelledError):
                await task
        await self.replica.stop()
        await self.prefetcher.stop()
        await self.applier.stop()
        self.reads.close()
        self.history_reads.close()
        self.proofs.close()
        self.lookup_pool.close()
        self.verifier.close()
        self.duplicate_lookup.close()
        await self.audit_log.stop()
        if self.archive is not None:
            await self.archive.close()
        self.store.close()
        self.stopped.set()
        log.info("stopped")

    @staticmethod
    async def _exit_on_failure(name: str, work: object) -> None:
        """Awaits a background task and terminates the process if the task fails."""
        try:
            await work  # type: ignore[misc]
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # noqa: BLE001 - includes Rust panics
            fatal(name, error)

    def _ledger_now_ns(self) -> int:
        """Returns the wall-clock time, but no earlier than the next block's minimum time.

        No block can be dated before log time, so envelope ids and expiries use this clock too.
        """
        return max(self._environment.clock_ns(), self.replica.tip.min_next_timestamp_ns)

    # The replica and the reads are built first, but call these only after `replica.start()`.

    async def _sign_checkpoint(self, size: int) -> bytes:
        return await self.membership_proofs.signed_checkpoint(size)

    def _sign_epoch(self, number: int) -> tuple[bytes, int]:
        return self.archive.signature(number) if self.archive else (b"", 0)

    def _is_storage_full(self) -> bool:
        return self.disk_monitor.is_full or self.replica.peer_storage.is_needed_voter_full()

    def _on_read_blocked(self) -> None:
        self.applier.flush_batch()

    def _on_new_nodes(self, rows: bytes) -> None:
        """Passes a newly applied node table to the components that track membership."""
        former, self.membership = self.membership, self.config.membership(self.genesis, rows)
        self.lost_nodes.membership = self.membership
        self.replica.change_members(self.membership)
        if former.number != self.membership.number:
            log.info(
                "membership changed",
                configuration=self.membership.number,
                voters=sorted(self.membership.voters),
                learners=sorted(self.membership.learners),
            )

    def _on_applied(self, index: int, term: int, applied: Applied | None) -> None:
        """Notifies the read path, the write pipeline and the replica that an entry was applied."""
        if applied is None:
            self.reads.on_applied(index, 0, 0)
        else:
            after = applied.first_sequence + applied.record_count
            self.reads.on_applied(index, after, applied.timestamp_ns + applied.record_count)
        self.pipeline.on_applied(index, term, applied)
        self.replica.on_applied(index)

    # -- status ----------------------------------------------------------------------------------

    def leader_hint(self) -> wire.LeaderHint | None:
        """Returns the leader's id and client address, or None if unknown.

        A removed node receives no heartbeats, so it points clients to any current member instead.
        """
        members = self.membership.members
        leader = members.get(self.replica.leader_id)
        if leader is None and self.config.raft_id not in members:
            leader = next(iter(members.values()), None)
        if leader is None:
            return None
        return wire.LeaderHint(leader.raft_id, self.replica.connections.client_address(leader))

    def status(self) -> pb.GetStatusResponse:
        kernel, raft = self.kernel.status(), self.replica.status()
        hint = self.leader_hint()
        response = pb.GetStatusResponse(
            raft_id=self.config.raft_id,
            role=raft.role,
            term=raft.term,
            leader=None
            if hint is None or hint.raft_id != raft.leader_id
            else pb.LeaderHint(raft_id=hint.raft_id, address=hint.address),
            last_index=raft.last_index,
            commit_index=raft.commit_index,
            applied_index=self.reads.applied_index,
            ledger_id=self.identity.ledger_id,
            signatures_verified=self.verifier.signatures_verified
            + self.replica.signatures_verified,
            log_syncs=self.store.sync_count,
            peers=[pb.PeerStatus(**asdict(peer)) for peer in raft.peers],
            version=VERSION,
            rules_version=kernel.rules_version,
            newest_rules_version=rules.NEWEST,
            reference_window_ns=kernel.reference_window_ns,
            first_local_ns=self.store.old.first_local_ns if self.store.old else 0,
            uptime_ms=int((self._environment.monotonic_s() - self._started_s) * 1000),
        )
        set_state(response, kernel)
        return response
