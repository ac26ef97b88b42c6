"""The executable specification of the ledger's state machine.

This package is semantics.md in plain Python, written for readability:

    State.from_genesis(genesis)             the state before the first block
    apply_block(state, block, citations) -> AppliedBlock    results, effects and leaves of a block
    digest(state)                           the state digest

`tallystick_ledger.cited_payments.Postings` supplies a block's citations.

Start with `apply`, then `envelopes`, then the function named after a record kind:

| module | contents |
|---|---|
| `apply`, `envelopes`, `prune` | sections 1 and 2: blocks, envelopes, sweeps, pruning |
| `dispatch`, `signer`, `refusal` | section 3: the stages that all kinds share |
| `registry` | PRINCIPAL, KEY, NAME, ACCOUNT |
| `units`, `transfer` | UNIT, ISSUE; TRANSFER |
| `reserving`, `hold_lifecycle` | RESERVE; EXTEND, CAPTURE, RELEASE, expiry of holds |
| `cards`, `card_pricing` | CARD, PRICE, CARD_PUBLISH; pricing of holds and METER |
| `meters`, `mandates` | METER; MANDATE, MANDATE_END |
| `channels` | CHANNEL, TOP_UP, VOUCHER, CHANNEL_CLOSE, timed closing of channels |
| `grants`, `grant_shares` | LIST, GRANT, CLAW_BACK, RELATION, grant expiry and shares of holds |
| `corrections` | REFUND, DISPUTE, DISPUTE_ANSWER |
| `limits`, `spending` | LIMIT, ZONE; counting spending against limits |
| `delegation`, `key_chains` | DELEGATE, KILL; a key's ancestors |
| `netting` | JOIN, WINDOW_CLOSE, SETTLE, FAIL |
| `tick` | TICK |
| `accounts`, `amounts` | account checks; checked arithmetic |
| `state`, `tables`, `digest` | the state, its undo journal and its digest |

The code favours clarity over speed. The Rust kernel computes the same results, and tests compare
the two on random blocks.
"""

from tallystick_ledger.spec.apply import AppliedBlock, AppliedEnvelope, BlockError, apply_block
from tallystick_ledger.spec.digest import digest
from tallystick_ledger.spec.state import State

__all__ = [
    "AppliedBlock",
    "AppliedEnvelope",
    "BlockError",
    "State",
    "apply_block",
    "digest",
]
