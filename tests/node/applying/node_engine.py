"""A kernel that reads cited records from a node's store."""

from tallystick_core import Kernel
from tests.differential.engines import Outcome, SpecEngine
from tests.node.store_tools import append

from tallystick_node.applying.apply import apply_entry
from tallystick_node.applying.cited_payments import load_citations
from tallystick_node.storage import LogEntry, Store


class NodeEngine(SpecEngine):
    """The specification paired with a kernel whose blocks go through a node's store."""

    def __init__(self, genesis: bytes, store: Store) -> None:
        super().__init__(genesis)
        self.kernel, self.store = Kernel(genesis), store
        self.count = 0

    def apply(self, block: bytes) -> Outcome:
        self.count += 1
        append(self.store, [LogEntry(self.count, 1, block)], commit=self.count)
        assert load_citations(self.store, block) == self.postings.of(block)
        applied = apply_entry(self.kernel, self.store, self.count, block)
        outcome = super().apply(block)
        assert applied is not None
        assert applied.results == outcome.results
        assert applied.effects == outcome.effects
        assert self.kernel.state_digest() == self.digest()
        return outcome
