"""Every bound and delay of an agent, each with its reason."""

from typing import Final

NS_PER_S: Final = 1_000_000_000

# Payments in one round: one envelope and one read take them all, and a crash leaves no more than
# these paid and not captured.
ROUND_PAYMENTS: Final = 500
# Holds of one route in memory, some 100 MB. Later ones wait in the ledger.
MAX_HOLDS: Final = 100_000

# Nodes refuse envelopes from more than 5 s in the future. Dating them back lets the ledgers' clocks
# differ by as much as reads permit.
DATED_BACK_S: Final = 30
ENVELOPE_LIFE_S: Final = 120
# A ledger must remember references for so long, or the agent pays nothing on it.
MIN_REFERENCE_WINDOW_S: Final = 3_600
# The agent relies on UNIQUE for half of that, and reads its history for all that is older.
REMEMBERED_S: Final = MIN_REFERENCE_WINDOW_S // 2
# Far more than two ledgers' times can differ while one machine reads both.
CLOCKS_DIFFER_S: Final = 300
# Less would not cover an envelope's life and the difference of the clocks.
MIN_MARGIN_S: Final = 300
# A long weekend and a day: the outage after which an agent can still capture what it has paid.
DEFAULT_MARGIN_HOURS: Final = 96
# The ledger's own window for corrections.
REFUNDS_FOR_S: Final = 90 * 86_400

# Each payment that goes back uses up a reference on the payee's ledger. At this rate strangers
# cannot use up half of what a ledger allows by default, a million for each day of its window.
MARKS_PER_S: Final = 5
MARKS_AT_ONCE: Final = 10_000

# A ledger that takes longer is away; the round is repeated.
LEDGER_DEADLINE_S: Final = 10.0
AWAY_RETRY_S: Final = 0.5
# A refused record stands in the log, so a payment that waits is tried less and less often.
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 60.0
# After so long a payment that is still under way needs a person.
STUCK_AFTER_S: Final = 60

# Offers name the agent's funds and suspensions of at most that age, however many payers ask.
POSITION_AGE_S: Final = 0.2
POSITION_EVERY_S: Final = 5.0
# Time enough for a person to read an offer and say yes.
OFFER_LIFE_S: Final = 120
# What an offer says about the arrival before the first payment is measured.
FIRST_ARRIVAL_S: Final = 1.0
# Beyond that the oldest connection to a port is closed: descriptors must remain for the nodes.
MAX_CONNECTIONS: Final = 256
# A receipt costs a request to each node; further ones wait, and get a 503 after that time.
RECEIPTS_AT_ONCE: Final = 16
RECEIPT_DEADLINE_S: Final = 5.0
# How long all nodes have to sign a receipt, before a majority will do.
ALL_NODES_S: Final = 1.5
