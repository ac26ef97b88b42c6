"""The relayer's limits, timeouts and defaults."""

from typing import Final

NS_PER_S: Final = 1_000_000_000

# Payments per round. They fit one envelope and one read, and a crash leaves at most this many paid
# but uncaptured.
ROUND_PAYMENTS: Final = 500
# The maximum number of one route's holds in memory, about 100 MB. The rest wait on the ledger.
MAX_HOLDS: Final = 100_000

# Nodes reject envelopes dated more than 5 s ahead. Backdating tolerates as much clock skew as reads
# do.
DATED_BACK_S: Final = 30
ENVELOPE_LIFE_S: Final = 120
# The relayer pays only on ledgers that remember idempotency keys for at least this long.
MIN_REFERENCE_WINDOW_S: Final = 3_600
# The relayer relies on idempotency keys for half that time, and checks the history for older holds.
REMEMBERED_S: Final = MIN_REFERENCE_WINDOW_S // 2
# Far more than two ledgers' clocks can differ while one machine can read both.
CLOCKS_DIFFER_S: Final = 300
# A smaller margin would not cover an envelope's lifetime plus clock skew.
MIN_MARGIN_S: Final = 300
# A long weekend plus a day: the longest outage after which the relayer can still capture its
# payments.
DEFAULT_MARGIN_HOURS: Final = 96
# The ledger's own window for corrections.
REFUNDS_FOR_S: Final = 90 * 86_400

# Each returned payment consumes an idempotency key on the payee's ledger. At this rate, attackers
# cannot use up even half of the default quota of one million per day.
MARKS_PER_S: Final = 5
MARKS_AT_ONCE: Final = 10_000

# A ledger that takes longer counts as unreachable, and the round is retried.
LEDGER_DEADLINE_S: Final = 10.0
UNREACHABLE_RETRY_S: Final = 0.5
# Every rejected record stays in the log, so a blocked payment is retried with backoff.
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 60.0
# A payment that is still pending after this long needs attention.
STUCK_AFTER_S: Final = 60

# How long the relayer's funds and suspension status are cached for offers, and how often they are
# polled.
POSITION_AGE_S: Final = 0.2
POSITION_EVERY_S: Final = 5.0
# A payer waits 3 s for offers, including its connection. If the ledgers take longer than this, an
# offer uses the previous poll, unless a later poll has failed or is overdue.
OFFER_WAIT_S: Final = 1.5
# A poll is overdue once it has taken this many times as long as the previous poll. That allows for
# a new connection to a farther node.
OVERDUE_POLL_FACTOR: Final = 5
# Long enough for a person to read and accept an offer.
OFFER_LIFE_S: Final = 120
# The arrival estimate in offers until the first payment has been measured.
FIRST_ARRIVAL_S: Final = 1.0
# Beyond this, a port's oldest connection is closed, to keep file descriptors free for the nodes.
MAX_CONNECTIONS: Final = 256
# Each receipt costs a request to every node. Further requests wait, and get a 503 at the deadline.
RECEIPTS_AT_ONCE: Final = 16
# A receipt takes four consecutive requests to nodes that may be distant. A payer waits 15 s.
RECEIPT_DEADLINE_S: Final = 14.0
# How long to wait for all nodes to sign a receipt before accepting a majority.
ALL_NODES_S: Final = 1.5
