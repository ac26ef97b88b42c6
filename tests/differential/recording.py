"""Records both engines' results for a seed's random blocks, for replay against mutants.

A mutant has the correct state until its first differing result, which ends its run. Its blocks
therefore need not be regenerated or reapplied to the kernel.
"""

from dataclasses import dataclass
from typing import Final

from tests.differential.campaign import DisagreementError, Run, Tally, agreed, how_to_see
from tests.differential.engines import KernelEngine, Outcome, SpecEngine
from tests.differential.invariants import Invariants

from tallystick_ledger.rules import FIRST


@dataclass(frozen=True, slots=True)
class Step:
    """A block and its recorded results. Stands in for the kernel for this block."""

    block: bytes
    _outcome: Outcome
    _position: tuple[int, int, int]
    _tree_root: bytes
    _digest: bytes

    def apply(self, _: bytes) -> Outcome:
        return self._outcome

    def position(self) -> tuple[int, int, int]:
        return self._position

    def tree_root(self) -> bytes:
        return self._tree_root

    def digest(self) -> bytes:
        return self._digest


class Recording:
    """The recorded blocks and results of one seed."""

    def __init__(self, seed: int, block_count: int, rules_version: int = FIRST) -> None:
        """Runs the seed on both engines.

        Raises:
            DisagreementError: The engines disagree.
        """
        run, tally = Run(seed, KernelEngine, rules_version), Tally()
        self._seed: Final = seed
        self._rules_version: Final = rules_version
        self._genesis: Final = run.genesis.encode()
        self.steps: Final[list[Step]] = []
        for _ in range(block_count):
            sequence = run.spec.state.next_sequence_number
            outcome = run.step(tally)
            block = run.blocks[-1].encode(run.genesis.ledger_id, sequence)
            after = run.spec.position(), run.spec.tree_root(), run.spec.digest()
            self.steps.append(Step(block, outcome, *after))

    def compare(self) -> None:
        """Replays the blocks against the specification as it is currently patched.

        Raises:
            DisagreementError: A result differs from the recording.
        """
        spec, invariants = SpecEngine(self._genesis), Invariants()
        for number, step in enumerate(self.steps):
            try:
                agreed(spec, step, step.block, invariants)
            except DisagreementError as error:
                why = how_to_see(error, self._seed, number, self._rules_version)
                raise DisagreementError(why) from error
