"""Applies one block to the ledger's state.

The steps:

    1. Prune the rows that have expired by log time.
    2. Apply each envelope in order; each record takes one sequence number and one nanosecond.
    3. Append one leaf per envelope to the log tree.

Signatures, roots and proofs of possession are not verified here. They are checked from the block's
bytes before it enters the log. The cited earlier payments are passed in as `citations`. Source:
semantics.md section 1.
"""

from dataclasses import dataclass

from tallystick_ledger.cited_payments import Citations
from tallystick_ledger.encoding.block import Block, BlockHeader
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError, MalformedError
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_ledger.proofs import merkle
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.spec import membership, proposals
from tallystick_ledger.spec.envelopes import EnvelopeContext, Outcome, Sweeper, apply_envelope
from tallystick_ledger.spec.expired_rows import prune
from tallystick_ledger.spec.state import State


class BlockError(LedgerError, ValueError):
    """A block is malformed or is not a valid next block. The state was left unchanged."""


@dataclass(frozen=True, slots=True)
class AppliedEnvelope:
    first_sequence: SequenceNumber
    outcome: Outcome
    leaf: Leaf


@dataclass(frozen=True, slots=True)
class AppliedBlock:
    header: BlockHeader
    envelopes: tuple[AppliedEnvelope, ...]

    @property
    def results(self) -> bytes:
        """The encoded results of all records, in order."""
        outcomes = (envelope.outcome for envelope in self.envelopes)
        return b"".join(result.encode() for outcome in outcomes for result in outcome.results)

    @property
    def effects(self) -> bytes:
        """The encoded effects of all envelopes, in order."""
        outcomes = (envelope.outcome for envelope in self.envelopes)
        return b"".join(effect.encode() for outcome in outcomes for effect in outcome.effects)

    @property
    def effect_counts(self) -> tuple[int, ...]:
        return tuple(len(envelope.outcome.effects) for envelope in self.envelopes)

    @property
    def leaf_hashes(self) -> tuple[bytes, ...]:
        return tuple(envelope.leaf.leaf_hash() for envelope in self.envelopes)


def apply_block(state: State, data: bytes, citations: bytes = b"") -> AppliedBlock:
    """Applies an encoded block to `state` in place and returns its outcome.

    `citations` holds 208 bytes for each of the block's `cited_sequences`, as returned by
    `Postings.of`. The state is unchanged if an exception is raised.

    Raises:
        BlockError: The block is malformed, is for a different ledger or rules version, or does not
            follow the last block.
        CitationError: The citations do not match the block.
    """
    block = _parse(state, data)
    cited = Citations(block, citations)
    if block.header.rules_version != state.rules.version:
        proposals.upgrade_rules(state, block)
    if state.rules.nodes_change and not len(state.nodes):
        membership.init_node_table(state)
    prune(state, block.header.timestamp_ns)
    sweeper = Sweeper()
    state.netted.clear()
    state.key_searches.clear()
    state.block_record_count = block.header.record_count
    applied = []
    index = 0
    for envelope in block.envelopes:
        place = EnvelopeContext(
            first_sequence=SequenceNumber(block.header.first_sequence + index),
            first_timestamp_ns=TimestampNs(block.header.timestamp_ns + index),
            block_timestamp_ns=block.header.timestamp_ns,
            citations=cited,
        )
        outcome = apply_envelope(state, envelope, place, sweeper)
        leaf = _leaf(block.header, envelope, place, outcome)
        applied.append(AppliedEnvelope(place.first_sequence, outcome, leaf))
        index += envelope.header.record_count
    state.next_sequence_number = block.header.next_sequence
    state.min_timestamp_ns = block.header.min_next_timestamp_ns
    result = AppliedBlock(block.header, tuple(applied))
    state.log = state.log.extended(result.leaf_hashes)
    return result


def _parse(state: State, data: bytes) -> Block:
    try:
        block = Block.parse(data)
        for envelope in block.envelopes:
            envelope.check_grid()
    except MalformedError as error:
        raise BlockError(str(error)) from error
    header = block.header
    if header.first_sequence != state.next_sequence_number:
        raise BlockError(
            f"the block starts at sequence number {header.first_sequence}, expected "
            f"{state.next_sequence_number}"
        )
    if header.timestamp_ns < state.min_timestamp_ns:
        raise BlockError(
            f"the block's timestamp {header.timestamp_ns} is before the minimum, "
            f"{state.min_timestamp_ns}"
        )
    if any(envelope.header.ledger_id != state.ledger_id for envelope in block.envelopes):
        raise BlockError("the block contains an envelope for a different ledger")
    if header.rules_version != state.log_version and not proposals.is_approved_upgrade_block(
        state, block
    ):
        raise BlockError(
            f"the block uses rules version {header.rules_version}, but the ledger uses version "
            f"{state.log_version}"
        )
    return block


def _leaf(
    header: BlockHeader, envelope: Envelope, place: EnvelopeContext, outcome: Outcome
) -> Leaf:
    return Leaf(
        rules_version=header.rules_version,
        record_count=envelope.header.record_count,
        first_sequence=place.first_sequence,
        timestamp_ns=place.first_timestamp_ns,
        header=envelope.header_bytes,
        signature=envelope.signature,
        results_root=merkle.tree_root(result.encode() for result in outcome.results),
        effects_root=merkle.tree_root(effect.encode() for effect in outcome.effects),
    )
