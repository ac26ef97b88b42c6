"""Validates blocks from the leader before a follower appends them.

All stateless checks (format, ledger id, grid, Merkle roots, signatures, proofs of possession, id
timestamps and continuity with the previous block) run before the Raft core sees a block. A follower
therefore never acknowledges a block that it has not verified itself. The checks release the GIL.
Small blocks are checked on the event loop, because a thread handoff costs more than a few
signatures. Only an upgrade to rules version 4 or later is also checked against the state.
"""

import time
from collections.abc import Callable
from typing import Final

from tallystick_core import block_header, check_block

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import unknown_rules_of
from tallystick_node.consensus.actions import BadBlock, BlockJob, CheckBlocks
from tallystick_node.consensus.upgrade_check import needs_state
from tallystick_node.environment import Environment
from tallystick_node.limits import SMALL_VERIFY_BYTES
from tallystick_node.metrics import NodeMetrics
from tallystick_node.peers.identity import NodeIdentity

SEED_BYTES: Final = 32

OnChecked = Callable[[int, BadBlock | None], None]


class BlockChecker:
    """Validates blocks on a worker thread, or inline if they are small.

    Call `put`, `is_valid` and `stop` on the event loop.

    Attributes:
        signatures_verified: Number of signatures in the blocks checked so far.
        stop: Finishes the queued checks and stops the worker.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        *,
        threads: int,
        metrics: NodeMetrics,
        on_checked: OnChecked,
        environment: Environment,
        is_unapproved_upgrade: Callable[[bytes], bool],
    ) -> None:
        """Creates the checker and its worker, which uses up to `threads` per signature batch.

        `on_checked` is called on the event loop with each ticket and its first bad block, if any.
        """
        self._ledger_id = identity.ledger_id
        self._genesis = identity.genesis
        self._threads = threads
        self._is_unapproved_upgrade = is_unapproved_upgrade
        self._metrics = metrics
        self._on_checked = on_checked
        self._random = environment.random
        self._worker = environment.worker("block check")
        self.signatures_verified = 0
        self.stop = self._worker.stop

    def put(self, check: CheckBlocks) -> None:
        """Queues a validation request. The result is passed to `on_checked`."""
        size = sum(len(job.block) for job in check.jobs)
        self._worker.put(self._validate_and_report, check, is_small=size <= SMALL_VERIFY_BYTES)

    def is_valid(self, job: BlockJob) -> bool:
        """Validates one block synchronously and returns whether it is valid."""
        return self._check((job,)) is None

    def _validate_and_report(self, check: CheckBlocks) -> None:
        self._worker.post_callback(self._on_checked, check.ticket, self._check(check.jobs))

    def _check(self, jobs: tuple[BlockJob, ...]) -> BadBlock | None:
        """Returns the first invalid block, or None if all are valid."""
        started_s = time.perf_counter()
        for job in jobs:
            found = check_block(
                job.block,
                ledger_id=self._ledger_id,
                max_lifetime_ns=self._genesis.max_lifetime_ns,
                next_sequence=job.before.next_sequence,
                min_timestamp_ns=job.before.min_next_timestamp_ns,
                rules_version=job.before.rules_version,
                operators=self._genesis.operators,
                operator_quorum=self._genesis.operator_quorum,
                # Must be unpredictable, or invalid signatures could cancel out in a batch.
                seed=self._random(SEED_BYTES),
                threads=self._threads,
            )
            self.signatures_verified += found.signatures
            if found.code:
                return BadBlock(job, found.code, unknown_rules_of(job.block) or found.detail)
            version = block_header(job.block).rules_version
            is_upgrade = needs_state(job.before.rules_version, version)
            if is_upgrade and self._is_unapproved_upgrade(job.block):
                detail = f"the operators in office have not approved rules version {version}"
                return BadBlock(job, Code.MALFORMED, detail)
        self._metrics.write_path.block_check.observe(time.perf_counter() - started_s)
        return None
