"""A simulated archive with its writer, the invariants of deletion, and helpers for scenes.

Whenever a node writes its base, by deleting or by installing:

* the base does not move back;
* each epoch of which the node drops its last copy is intact in the archive at that moment;
* each epoch that it does not keep is `keep_days` older than both the base and the node's clock.
  Before an install, the archive's snapshot counts as the base;
* it has a copy of every other epoch up to the base.

checks.py adds that no term or commit index decreases, and that no node exits.
"""

import json
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import IO, TYPE_CHECKING, Final

from tests.node.archive_tools import GrowingArchive
from tests.simulator.customers import Payment
from tests.simulator.disk import Batch
from tests.simulator.node import DATABASE_DIRECTORY, SimNode

from tallystick import Receipt, errors
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.archive.install import Staged, find_chain, newest_snapshot
from tallystick_node.archive.local_files import EpochFiles
from tallystick_node.config import ArchiveSettings
from tallystick_node.epochs.boundaries import epoch_path
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch, sign_epoch
from tallystick_node.object_store.storage import StorageError
from tallystick_node.storage.archive_rows import BASE_KEY, Base

if TYPE_CHECKING:
    from tests.simulator.simulation import Simulation

    from tallystick_node.peers.identity import NodeIdentity

POLL_S: Final = 0.3


class SimArchive:
    """The archive's files, and a writer that runs when a scene calls `publish`.

    Attributes:
        files: What the nodes read. Scenes change it to simulate damage.
        written: What the writer has stored.
        down_for: The Raft ids of the nodes that cannot reach the archive.
        failure_rate: The share of the other requests that fail.
        distort: Changes each epoch file as it is stored. None loses it.
        on_write: Called after each batch that a node writes.
        also_signed_by: Nodes that do not run, but sign each note.
        first: The first payment.
        keep_days: The nodes' setting, unless a scene chooses another.
    """

    first: Payment
    keep_days = 100

    def __init__(self, simulation: "Simulation") -> None:
        self._simulation = simulation
        self.files: dict[str, bytes] = {}
        self.written: dict[str, bytes] = {}
        self.down_for: Collection[int] = ()
        self.failure_rate = 0.0
        self.distort: Callable[[bytes], bytes | None] = lambda content: content
        self.on_write: Callable[[SimNode, Batch], None] = lambda *_: None
        self.also_signed_by: list[NodeIdentity] = []
        self.blocks: list[bytes] = []
        self.epochs = Epochs(self.read_range, [])
        self._next_sequence = 1
        self._writer: GrowingArchive | None = None

    # -- the storage interface ---------------------------------------------------------------------

    def read(self, name: str) -> bytes | None:
        if self._simulation._current().raft_id in self.down_for:
            raise StorageError("the bucket is unreachable")
        if self.failure_rate and self._simulation.chance.random() < self.failure_rate:
            raise StorageError("the bucket failed a request")
        return self.files.get(name)

    def names(self) -> list[str]:
        return [*self.files]

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        content = self.read(name)
        if content is None:
            raise FileNotFoundError(name)
        return content[offset : offset + size]

    def evict(self, name: str) -> None:
        pass

    def put_file(self, name: str, file: IO[bytes]) -> None:
        if name not in self.written:
            self.written[name] = file.read()
            if (content := self.distort(self.written[name])) is not None:
                self.files[name] = content

    # -- the writer --------------------------------------------------------------------------------

    async def start(self, but: Collection[int] = (), absent: Collection[int] = ()) -> None:
        """Restarts the members with an `[archive]` section, and makes the first payment.

        The nodes `but` get no section, and those that are `absent` are not started.
        """
        simulation = self._simulation
        for node in simulation.nodes.values():
            node.disk.on_write = lambda batch, node=node: self._on_write(node, batch)
            self.configure(node, has_archive=node.raft_id not in but)
        for node in simulation.members:
            node.kill()
            if node.raft_id not in absent:
                node.start()
        simulation.start(self._restart_nodes_that_install())
        self.first = await simulation.customers.pay()
        if self.keep_days < 97:
            await simulation.sleep(4.0)  # the nodes agree on short logs

    def configure(self, node: SimNode, *, has_archive: bool = True, keep_days: int = 0) -> None:
        keep_days = keep_days or self.keep_days
        settings = ArchiveSettings(url="archive", poll_s=POLL_S, keep_days=keep_days)
        node.config = node.config.model_copy(update={"archive": settings if has_archive else None})

    async def pass_days(self, *days: float) -> list[Payment]:
        """Lets each number of days pass, with a payment after each."""
        payments = []
        for count in days:
            self.jump(count)
            payments.append(await self._simulation.customers.pay())
        return payments

    def jump(self, days: float) -> None:
        """Advances all clocks at once."""
        self._simulation.loop.skipped_ns += int(days * DAY_NS)
        for node in self._simulation.nodes.values():
            if node.server():  # its peers' clocks have jumped too
                node.running.replica.eligibility._peer_health._readings.clear()

    async def write(self) -> None:
        """Stores the epochs that have ended, and the manifest."""
        node = (await self._simulation.leader()).running
        index = node.store.index_of_sequence(self._next_sequence)
        blocks = []
        if self._next_sequence < node.reads.next_sequence:
            found = node.store.payloads(index, node.reads.applied_index + 1)
            blocks = [block for _, block in found if block]
        self._next_sequence = node.reads.next_sequence
        self._writer = self._writer or GrowingArchive(node.genesis, self)
        self.blocks += blocks
        self.epochs = self._writer.add(blocks)
        manifest = {"epoch": {"number": self.last}, "next_timestamp_ns": node.reads.log_time_ns}
        self.files["backup.json"] = json.dumps(manifest).encode()

    def collect_signatures(self) -> SignedEpoch | None:
        """Publishes the note of the last epoch, if a majority has signed it."""
        simulation = self._simulation
        history = History.from_genesis(simulation.ledger.genesis)
        answers = [each.signer.signature(self.last)[0] for each in self._running()]
        notes = [SignedEpoch.decode(each) for each in answers if each]
        if notes:
            one, summary = notes[0], self.epochs.end
            said = (one.number, summary, one.root, one.index, one.runs)
            notes += [sign_epoch(each, *said) for each in self.also_signed_by]
        if len(notes) < history.newest.majority:
            return None
        merged = checkpoints.merged([each.note for each in notes])
        before = self.files.get(SIGNED_FILE)
        unanimous = SignedEpoch.decode(before).unanimous if before else None
        if unanimous is None and len(notes) == len(history.newest.voters):
            unanimous = merged
        signed = replace(notes[0], note=merged, unanimous=unanimous)
        self.files[SIGNED_FILE] = signed.encode()
        return signed

    async def publish(self) -> SignedEpoch | None:
        """Writes the epochs, lets the nodes sign them, and gives them time to act on the note."""
        await self.write()
        await self._simulation.sleep(3 * POLL_S)
        signed = self.collect_signatures()
        await self._simulation.sleep(3 * POLL_S)
        return signed

    @property
    def last(self) -> int:
        return len(self.epochs.summaries)

    def path(self, number: int) -> str:
        return epoch_path(number, self.epochs.summary(number).name)

    def stage(self, node: SimNode, identity: "NodeIdentity") -> Staged:
        """Copies the newest signed snapshot and all log before it to a stopped node."""
        files = EpochFiles(node.directory / DATABASE_DIRECTORY, lambda: self, always_waits=True)
        staged = newest_snapshot(files, find_chain(files, identity, None), identity, 100_000, 0)
        staged.download(lambda *_: None, lambda: None)
        return staged

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()

    def go_down(self) -> None:
        self.down_for = tuple(self._simulation.nodes)

    def repair(self) -> None:
        self.down_for, self.failure_rate = (), 0.0
        self.files |= self.written

    def _running(self) -> list:
        nodes = [each.node for each in self._simulation.nodes.values() if each.node is not None]
        return [each.archive for each in nodes if hasattr(each.archive, "citations")]

    async def _restart_nodes_that_install(self) -> None:
        while True:
            await self._simulation.sleep(0.1)
            for node in self._simulation.nodes.values():
                if node.server() and node.running.archive and node.running.archive.staged:
                    process, loop = node.process, self._simulation.loop
                    node.do(lambda node=node, loop=loop: loop.create_task(node.running.stop()))
                    while node.process is process and not node.running.stopped.is_set():
                        await self._simulation.sleep(0.1)
                    if node.process is process:
                        node.kill()
                    node.start()

    # -- checks ------------------------------------------------------------------------------------

    def _on_write(self, node: SimNode, batch: Batch) -> None:
        for _, key, value, _ in batch.steps:
            if key == BASE_KEY:
                self._check_base(node, Base.decode(value))
        self.on_write(node, batch)

    def _check_base(self, node: SimNode, base: Base) -> None:
        fail, before = self._simulation.checks.fail, node.disk.before(BASE_KEY)
        former = Base.decode(before) if before else None
        if former and (base.number, base.first_local) < (former.number, former.first_local):
            fail(f"{node} moved its base back")
        if base.name != self.epochs.summary(base.number).name:
            fail(f"{node} installed an epoch that the ledger never had")
        next_sequence = node.running.reads.next_sequence if hasattr(node.node, "reads") else 0
        keep_ns = node.config.archive.keep_days * DAY_NS
        snapshot = self.epochs.summary(self.epochs.newest_snapshot())
        is_before_install = former and former.number == base.number
        is_before_install = is_before_install and next_sequence < snapshot.next_sequence
        base_ns = snapshot.next_timestamp_ns if is_before_install else base.next_timestamp_ns
        until_ns = min(base_ns, node.machine.clock_ns()) - keep_ns
        for number in range(former.first_local if former else 1, base.number + 1):
            path, had = self.path(number), self.epochs.summary(number - 1).next_sequence
            if number >= base.first_local:
                if not (node.directory / DATABASE_DIRECTORY / path).exists():
                    fail(f"{node} lacks recent epoch {number}")
            elif self.epochs.summary(number).next_timestamp_ns > until_ns:
                fail(f"{node} dropped recent epoch {number}")
            elif had < next_sequence and self.files.get(path) != self.written[path]:
                fail(f"{node} dropped epoch {number}, which the archive has lost")

    async def require_same_answers(self) -> None:
        """Requires each member to prove the first payment, and to list all payments."""
        simulation = self._simulation
        await simulation.recover()
        payer, fail = self.first.payer, simulation.checks.fail
        paid = {x.told.sequence for x in simulation.customers.payments if x.is_done}
        histories = []
        for node in simulation.members:
            client = simulation.client(payer.signer, node)
            sequence = self.first.told.sequence
            receipt = await client.proofs.receipt(payer.account, sequence, quorum=1)
            if receipt is None or receipt.sequence != sequence:
                fail(f"{node} has no receipt for the first payment")
            for oldest_first in (True, False):
                found, token = [], None
                while token != b"":
                    page = await client.history.page(
                        payer.account, oldest_first=oldest_first, page_token=token or b""
                    )
                    found, token = [*found, *(x.sequence for x in page.records)], page.page_token
                histories.append(found if oldest_first else found[::-1])
        if not paid <= set(histories[0]) or any(each != histories[0] for each in histories):
            fail(f"the histories differ, or lack a payment: {histories}")

    async def resend_first(self, node: SimNode) -> None:
        """Resends the first payment to a leader, which must not deny that it was made."""
        first, fail = self.first, self._simulation.checks.fail
        try:
            told = await self._simulation.client(first.payer.signer, node).submit(
                first.stored, deadline_s=3.0
            )
        except errors.TallystickError as error:
            is_open = isinstance(error, errors.OutcomeUnknown) or error.retryable
            if not (self.down_for and is_open):
                fail(f"a payment that was made got {type(error).__name__}")
        else:
            if not isinstance(told, Receipt) or told.sequence != first.told.sequence:
                fail("a resent payment was made again")


def base_of(node: SimNode) -> Base | None:
    row = node.disk.values.get(BASE_KEY)
    return None if row is None else Base.decode(row)


def flipped(content: bytes) -> bytes:
    """Returns a file with its last chunk damaged."""
    return content[:-9] + bytes([content[-9] ^ 1]) + content[-8:]
