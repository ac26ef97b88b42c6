"""Followers' byte checks of the leader's blocks, by a worker.

What a block's bytes prove (shape, ledger id, grid, roots, signatures, possessions, id times, that
it continues the block before) is checked before the Raft core sees it, so this node acknowledges
nothing that it did not verify itself. The core releases the GIL. Small blocks are checked on the
event loop: a hop to a thread and back costs more than a few signatures.
"""

import time
from collections.abc import Callable
from typing import Final

from tallystick_core import check_block

from tallystick_node.consensus.actions import BadBlock, BlockJob, Check
from tallystick_node.environment import Environment
from tallystick_node.limits import SMALL_VERIFY_BYTES
from tallystick_node.metrics import NodeMetrics
from tallystick_node.peers.identity import NodeIdentity

SEED_BYTES: Final = 32

OnChecked = Callable[[int, BadBlock | None], None]


class BlockChecker:
    """Checks blocks. `put`, `passes` and `stop` belong to the event loop.

    Attributes:
        signatures_verified: Signatures in the blocks that were checked.
        stop: Finishes what is queued.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        *,
        threads: int,
        metrics: NodeMetrics,
        on_checked: OnChecked,
        machine: Environment,
    ) -> None:
        """Make it.

        Args:
            identity: names the ledger.
            threads: that one batch verification may use inside the core.
            metrics: for the phase `block_check`.
            on_checked: called on the event loop with each ticket and the first bad block, if any.
            machine: for a worker and chance.
        """
        self._ledger_id = identity.ledger_id
        self._genesis = identity.genesis
        self._threads = threads
        self._metrics = metrics
        self._on_checked = on_checked
        self._random = machine.random
        self._worker = machine.worker("block check")
        self.signatures_verified = 0
        self.stop = self._worker.stop

    def put(self, check: Check) -> None:
        """Checks blocks; answers later."""
        size = sum(len(job.block) for job in check.jobs)
        self._worker.put(self._answer, check, is_small=size <= SMALL_VERIFY_BYTES)

    def passes(self, job: BlockJob) -> bool:
        """Whether a block is good; checks it on the event loop."""
        return self._check((job,)) is None

    def _answer(self, check: Check) -> None:
        self._worker.tell(self._on_checked, check.ticket, self._check(check.jobs))

    def _check(self, jobs: tuple[BlockJob, ...]) -> BadBlock | None:
        """The first bad block, None if all are good."""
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
                # Nobody may know it beforehand: it keeps bad signatures from cancelling out.
                seed=self._random(SEED_BYTES),
                threads=self._threads,
            )
            self.signatures_verified += found.signatures
            if found.code:
                return BadBlock(job, found.code, found.detail)
        self._metrics.write_path.block_check.observe(time.perf_counter() - started_s)
        return None
