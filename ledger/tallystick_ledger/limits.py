"""The sizes and limits that the ledger's format and rules define.

These are the same for every ledger. Per-ledger limits (lifetimes, windows, quotas) are in
`genesis.Genesis`. Numbers in the comments refer to sections of format.md.
"""

from typing import Final

# Sizes of the fixed parts.
RECORD_BYTES: Final = 128  # 6: two cache lines
NONCE_BYTES: Final = 16
ID_BYTES: Final = 16
HASH_BYTES: Final = 32
KEY_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64
SEED_BYTES: Final = 32

ENVELOPE_HEADER_BYTES: Final = 192  # 5
ENVELOPE_PREFIX_BYTES: Final = ENVELOPE_HEADER_BYTES + SIGNATURE_BYTES
BLOCK_HEADER_BYTES: Final = 64  # 8
LEAF_BYTES: Final = 344  # 9
RESULT_BYTES: Final = 16  # 7
EFFECT_BYTES: Final = 128  # 7
GENESIS_HEADER_BYTES: Final = 320  # 3
GENESIS_NODE_BYTES: Final = 128
READ_TOKEN_BYTES: Final = 112  # 12

# Messages, envelopes and blocks share one limit. In measurements, gRPC was fastest at 1 MiB.
MAX_ENVELOPE_BYTES: Final = 1 << 20
MAX_BLOCK_BODY_BYTES: Final = 1 << 20
# What fits: 256 + 8,190 x 128 = 1,048,576.
MAX_RECORDS: Final = (MAX_ENVELOPE_BYTES - ENVELOPE_PREFIX_BYTES) // RECORD_BYTES

# 6: enough for the largest declared payload; keeps a head and its CONTs within 8 KiB.
MAX_CONT_COUNT: Final = 64
VOUCHER_BYTES: Final = 160  # size of the off-ledger form
COMMITMENT_BYTES: Final = 24  # the space left in a 128-byte VOUCHER record
CONT_PAYLOAD_BYTES: Final = 104
NAME_HEAD_TEXT_BYTES: Final = 64
MAX_NAME_BYTES: Final = 256
MAX_SYMBOL_BYTES: Final = 16
MAX_UNIT_EXPONENT: Final = 18  # with 18 decimals, a u128 still holds 2**68 whole units

MAX_U16: Final = (1 << 16) - 1
MAX_U32: Final = (1 << 32) - 1
MAX_U64: Final = (1 << 64) - 1
MAX_U128: Final = (1 << 128) - 1
MAX_AMOUNT: Final = MAX_U128

# 4 and 8: how far a client's clock may be ahead of log time.
MAX_ID_AHEAD_NS: Final = 5_000_000_000
MAX_ID_TIME_MS: Final = (1 << 48) - 1
ID_RANDOM_BYTES: Final = 10

# 3: the genesis.
MIN_LIFETIME_NS: Final = 1_000_000_000
MAX_LIFETIME_NS: Final = 3_600_000_000_000
MIN_REFERENCE_WINDOW_NS: Final = 1_000_000_000
MAX_REFERENCE_WINDOW_NS: Final = 400 * 86_400_000_000_000
# Default idempotency key quota per day of retention. A busy service uses about a dozen per second.
REFERENCES_PER_DAY: Final = 1_000_000
MIN_HOLD_LIFETIME_NS: Final = 1_000_000_000
MAX_ORIGIN_BYTES: Final = 63  # leaves room for a terminating zero byte
MAX_OPERATORS: Final = 16
MAX_NODES: Final = 9
MAX_RAFT_ID: Final = 65_535
GENESIS_NODE_PRINCIPAL_BASE: Final = 65_536  # above every operator's position

# semantics.md 1 and RESERVE: limits on the work that one block can cause.
MAX_PRUNED_ROWS: Final = 10_000
MAX_SWEPT: Final = 10_000  # holds, channels, grants and recoveries together
MIN_HOLD_NS: Final = 1_000_000_000  # a shorter hold could not be captured in time
# grace period to CAPTURE a DEBT hold after a provider outage
LATE_CAPTURE_NS: Final = 600 * 1_000_000_000
MIN_CHALLENGE_NS: Final = 1_000_000_000  # the payee needs time to redeem

# 6 and semantics.md, CARD: rate card limits.
MAX_CARD_LINES: Final = 4_096  # a provider in the public price catalogs has a few thousand
MAX_LENGTH_METERS: Final = 16  # enough for every input token meter
MAX_CARDS: Final = 64  # per principal: drafts and published cards not yet pruned
MAX_PRICE_LINES: Final = 16_384  # across all of a principal's cards
MAX_LINES_OF_PLACE: Final = 64  # thresholds times windows per meter; keeps lookups short
MIN_NOTICE_NS: Final = 60_000_000_000  # so that prices do not change under an in-flight request
DRAFT_LIFETIME_NS: Final = 86_400_000_000_000  # a day to send all lines of a card
PRICE_UNITS: Final = 1_000_000  # prices are per million metered units
MAX_USAGE_LINES: Final = 32  # per charge
MAX_PERMITTED: Final = 4  # tiers, and regions, per hold
MINUTES_PER_DAY: Final = 1_440
ALL_DAYS: Final = 0x7F
# 6 and 14: quotes.
MAX_QUOTE_LINES: Final = 16  # a few models with their meters, in a few CONTs
QUOTE_LINE_BYTES: Final = 80
QUOTE_BYTES: Final = 208  # size of the off-ledger form, without its lines
MAX_QUOTES: Final = 64  # per principal: redeemed and not yet pruned
MAX_QUOTE_NS: Final = 400 * 86_400_000_000_000  # maximum time from redemption to expiry
# 6 and 15: exchange quotes.
EXCHANGE_BYTES: Final = 256  # size of the off-ledger form
MAX_EXCHANGES: Final = 1_024  # per issuer: used and not yet expired; 72 bytes per row
MAX_EXCHANGE_NS: Final = 400 * 86_400_000_000_000  # maximum time from use to expiry
# semantics.md, RECOVER: gives an owner time to veto, even over a weekend.
MIN_RECOVERY_NS: Final = 72 * 3_600_000_000_000
MAX_RECOVERY_NS: Final = 30 * 86_400_000_000_000
# semantics.md, MANDATE: a year plus a few weeks, so that annual mandates can be renewed in time.
MAX_MANDATE_NS: Final = 400 * 86_400_000_000_000
MIN_MANDATE_NS: Final = 1_000_000_000  # a shorter one could not be used in time
MAX_MANDATES: Final = 1_024  # per paying principal, including inactive ones
# Maximum lifetime of a hold reserved or extended under a mandate. A payer who cancels the mandate
# gets the uncaptured funds back within an hour.
MAX_MANDATED_HOLD_NS: Final = 3_600_000_000_000
# Holds under mandates must leave 1/n of the payer's open-hold quota for the payer's own holds.
MANDATED_HOLDS_DIVISOR: Final = 2
# 6 and semantics.md, LIMIT and ZONE: spending limits and time zones.
MAX_LIMITS: Final = 4_096  # per principal: a few for each of a thousand keys
MAX_MARKS: Final = 64  # limits that one hold or channel counts against: three kinds per key
# cap on all keys including inactive ones, as a multiple of the key quota
ENDED_KEYS_FACTOR: Final = 4
# How long an inactive key is retained before it can be pruned: time to review it and revoke its
# replacement.
KEY_MEMORY_NS: Final = 7 * 86_400_000_000_000
# One rotation chain may use 1/n of the key quota, since an attacker may be rotating it. It always
# has room for its first key, which identifies it, one prunable key, and the newest.
LINE_KEYS_DIVISOR: Final = 4
MIN_LINE_KEYS: Final = 3
# Searches for a prunable key per principal and block. Each search scans all of the principal's
# keys.
MAX_KEY_SEARCHES: Final = 64
MAX_ANCESTORS: Final = 4  # ancestors of a delegated key, so that a payment checks few limits
MAX_ORDERS: Final = 16  # pending proposals per proposing operator
# Since rules version 4: the pending proposals that one operator has signed. A withdrawal frees the
# proposer's quota, so MAX_ORDERS alone would no longer bound the table.
MAX_SIGNED_ORDERS: Final = 256
MAX_CONSENTS: Final = 16  # unused consents to become an issuer, per principal; they never expire
ORDER_LIFETIME_NS: Final = 7 * 86_400_000_000_000  # long enough to span a holiday
# semantics.md, "Nodes". MAX_NODES limits the voters, since each one slows every payment.
MAX_LIVING_NODES: Final = 32  # the leader replicates to each, and clients store their addresses
# Includes removed nodes, since ids are never reused: one replacement a week for twenty years.
MAX_KNOWN_NODES: Final = 1_024
ADDRESSES_BYTES: Final = 296  # the space left in 5 CONTs after the keys: about eight addresses
MAX_AUTHORITIES: Final = 4  # an old and a new one, and room for a mistake in each
MAX_ZONES: Final = 1_024  # tzdata has about 600 names
MAX_TRANSITIONS: Final = 64  # per zone: two a year for 32 years
ZONE_NAME_BYTES: Final = 32  # the longest name in tzdata
MAX_OFFSET_S: Final = 86_400  # in either direction; real UTC offsets are within 14 hours

# semantics.md, LIST and GRANT: subsidy limits.
MAX_LIST_IDS: Final = 256  # the providers of a programme, the models of a family
MAX_LISTS: Final = 64  # per principal, never pruned: 256 KiB
MAX_LIVE_GRANTS: Final = 64  # per grantee; each of its holds checks all of them
MAX_SPONSOR_GRANTS: Final = 32  # per grantee and sponsor, since rules version 2
MAX_SHARES: Final = 4  # grants per charge; each adds an effect and a refund leg
RATIO_UNITS: Final = 1_000_000  # a match ratio is in parts per million
MIN_GRANT_NS: Final = 1_000_000_000  # same as for a hold
# about three years; subsidy programmes are temporary
MAX_GRANT_NS: Final = 1_100 * 86_400_000_000_000
# semantics.md, REFUND and DISPUTE: one quarter, since bills are reviewed monthly.
CORRECTION_WINDOW_NS: Final = 90 * 86_400_000_000_000
MIN_DISPUTE_NS: Final = 1_000_000_000  # an earlier deadline could not be met
# semantics.md, JOIN: limits for deferred units.
MAX_DEBIT: Final = 1 << 80  # keeps netted totals far below 128 bits
MAX_MEMBERS: Final = 256  # per unit; a window has at most this number squared of pairs
# Since rules version 3: the members and disputes that one issuer's netting records may scan per
# block. Enough for hundreds of small units, or 16 of the largest.
MAX_NETTED: Final = 16 * MAX_MEMBERS
MAX_WAITING_DISPUTES: Final = 256  # per account; each keeps an amount out of netting
MAX_SETTLED_WINDOWS: Final = 32  # per unit; older windows' figures remain in the log
# 8: cited records per block. Each lookup may read 1 MiB of log.
MAX_CITED_RECORDS: Final = 256
# A payment, the parts paid by grants, and its rate card.
CITATION_BYTES: Final = 64 + 32 * MAX_SHARES + 16

# 16: C2SP requires room for 16 signatures of up to 5 kB each.
MAX_NOTE_CHARACTERS: Final = 1 << 17
# 17: an account can be debtor or creditor of every member of a deferred unit, and a SETTLE has two
# effects for each. Only a mass expiry of holds has more, and its receipts show the last ones.
MAX_PROVED_EFFECTS: Final = 1_024

# 12: limits how long a captured read token can be replayed.
MAX_READ_TOKEN_LIFETIME_NS: Final = 60_000_000_000
# 12: how far the client's clock may be ahead of the node's, regardless of the token's lifetime.
READ_TOKEN_SKEW_NS: Final = 5_000_000_000
