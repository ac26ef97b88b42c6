"""Deletes expired rows from the state at the start of each block.

Pruning depends only on log time. Each table is scanned oldest first, up to the first row that is
not due. Envelope ids and idempotency keys are ordered by sequence number, which is also time order.
Source: semantics.md section 1, step 1.
"""

from itertools import islice, takewhile

from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.limits import (
    CORRECTION_WINDOW_NS,
    MAX_ID_AHEAD_NS,
    MAX_PRUNED_ROWS,
    ORDER_LIFETIME_NS,
)
from tallystick_ledger.spec import debts, mandates
from tallystick_ledger.spec.state import State


def prune(state: State, now_ns: TimestampNs) -> None:
    """Deletes up to 10,000 expired rows per table. A rate card is always deleted whole."""
    ended_ns = now_ns - state.genesis.hold_retention_ns
    quoted_ns = ended_ns - state.genesis.hold_max_lifetime_ns  # no hold needs these prices
    cited_ns = now_ns - CORRECTION_WINDOW_NS  # older payments can no longer be corrected

    _prune_live_ids(state, now_ns)
    _prune_references(state, now_ns)
    _prune_holds(state, now_ns)
    state.closed_channels.prune(ended_ns)
    _prune_cards(state, now_ns)
    state.corrected_records.prune(cited_ns)
    state.disputed_records.prune(cited_ns)
    state.ending_mandates.prune(ended_ns)
    for quote in state.ending_quotes.due(quoted_ns):
        state.quotes.remove(quote.quote)
        if quote.quote in state.quote_keys:
            state.quote_keys.remove(quote.quote)
    state.ended_claims.prune(ended_ns)  # open claims are not in this schedule
    state.settled_grants.prune(cited_ns)  # their accounts remain
    state.ending_exchanges.prune(now_ns)
    _prune_proposals(state, now_ns)


def _prune_live_ids(state: State, now_ns: TimestampNs) -> None:
    lifetime_ns = state.genesis.max_lifetime_ns + MAX_ID_AHEAD_NS
    due = takewhile(lambda row: row.block_timestamp_ns + lifetime_ns < now_ns, state.live_ids)
    for row in list(islice(due, MAX_PRUNED_ROWS)):
        state.live_ids.remove(row.first_sequence)


def _prune_references(state: State, now_ns: TimestampNs) -> None:
    window_ns = state.reference_retention().at(now_ns)
    due = takewhile(lambda row: row.timestamp_ns + window_ns < now_ns, state.references)
    for row in list(islice(due, MAX_PRUNED_ROWS)):
        state.references.remove(row.sequence_number)


def _prune_holds(state: State, now_ns: TimestampNs) -> None:
    """Ends grace periods (for capturing expired holds) that have run out, and deletes closed holds
    past their retention period.
    """
    for hold in state.holds_in_grace.due(now_ns):
        if debts.end_of_grace(state, hold) >= now_ns:
            break
        debts.release_uncharged_usage(state, hold)
    ended_ns = now_ns - state.genesis.hold_retention_ns
    for hold in state.ended_holds.due(ended_ns):
        debts.release_uncharged_usage(state, hold)
        if debts.allows_late_capture(state, hold, state.terms.get(hold.hold), final=True):
            mandates.restore_cap(state, hold.hold, debts.uncharged(state, hold))
        state.holds.remove(hold.hold)
        if hold.hold in state.mandated_holds:
            state.mandated_holds.remove(hold.hold)
        if hold.hold in state.destinations:
            state.destinations.remove(hold.hold)
        if hold.hold in state.terms:
            state.terms.remove(hold.hold)
        if hold.hold in state.shares:
            state.shares.remove(hold.hold)


def _prune_cards(state: State, now_ns: TimestampNs) -> None:
    """Deletes stale drafts and superseded rate cards that no hold can still use."""
    removed = 0
    for card in state.forgettable_cards.due(now_ns):
        removed += state.remove_card(card)
        if removed >= MAX_PRUNED_ROWS:
            break


def _prune_proposals(state: State, now_ns: TimestampNs) -> None:
    for order in list(state.orders):
        if order.timestamp_ns + ORDER_LIFETIME_NS < now_ns:
            state.orders.remove(order.proposed_at)
