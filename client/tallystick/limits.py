"""The SDK's size limits, timeouts and defaults."""

import os
from typing import Final

# The maximum size of a Submit message. This is the protocol's limit, and measured best for gRPC.
MAX_MESSAGE_BYTES: Final = 1 << 20
# gRPC message limits. Sent messages add protobuf framing. Responses can be larger, because
# GetEnvelope returns several effects for each of up to 8,190 records.
MAX_SENT_GRPC_MESSAGE_BYTES: Final = 4 << 20
MAX_GRPC_MESSAGE_BYTES: Final = 16 << 20

# The longest round trip that the defaults support: between two nodes, and between a client and its
# nearest node. A client can thus be twice as far from another node.
SUPPORTED_ROUND_TRIP_S: Final = 0.3
# The least bandwidth that they support: 1 Mbit/s.
SUPPORTED_BYTES_PER_S: Final = 125_000
# A larger message can take a noticeable part of an attempt's time (transport/transfer_watch.py).
LARGE_MESSAGE_BYTES: Final = 64 << 10
# Such a message crosses a link to the leader, and the leader's link once for each of two followers.
# The extra time for that is limited, so that a stuck node leaves time to try another.
CROSSINGS_PER_COMMIT: Final = 3
MAX_TRANSFER_S: Final = 25.0
# The pause between two probes of a node while a transfer lasts.
PROBE_INTERVAL_S: Final = 0.25
# A large message goes to a node without asking for its role, for this long after the last one.
KNOWN_LEADER_S: Final = 3.0

# Messages in flight to a nearby node. Three keep it busy, and more only queue up (measured: 1, 3
# and 8 give 0.65, 1.1 and 1.1 M transfers per second). A distant ledger gets more small messages
# (transport/send_window.py), within the bytes of three full messages and a little more. A thin link
# gets fewer bytes.
MESSAGES_IN_FLIGHT: Final = 3
# The messages among which concurrent callers of a distant ledger are divided, and the size below
# which a message's fixed cost outweighs the gain: 16 single transfers.
DISTANT_PARTS: Final = 4
MIN_PART_BYTES: Final = 6 * 1024
STREAM_WINDOW: Final = 3
MAX_IN_FLIGHT_BYTES: Final = MESSAGES_IN_FLIGHT * MAX_MESSAGE_BYTES + (256 << 10)
# Small messages waiting to retry after OVERLOADED do not count as in flight, up to this number and
# size. Larger ones do, which applies backpressure to bulk senders. Envelopes that await the
# confirmation of a rejection, or the nodes' archive, do not count either, within the same total
# size of 32 MiB: about 87,000 refunds.
MAX_PARKED_MESSAGES: Final = 1_024
MAX_PARKED_BYTES: Final = 32 << 10
# A direct connection is opened once two submissions follow each other within this time. A single
# payment would not make up for its handshake.
FREQUENT_SUBMISSIONS_S: Final = 1.0
# The pause after a direct connection has failed to open or to respond. gRPC serves meanwhile.
LINK_RETRY_S: Final = 60.0
# The idle timeout of a direct connection (transport/direct_connection.py). The nodes' is five
# minutes.
LINK_IDLE_S: Final = 60.0
# The maximum number of threads that sign a batch, and the envelopes needed per thread.
SIGNING_THREADS: Final = min(4, os.cpu_count() or 1)
ENVELOPES_PER_THREAD: Final = 32
# The size limit and the batch size for envelopes that are signed in the background.
SIGNED_EARLY_BYTES: Final = 4096 if SIGNING_THREADS > 1 else 0
SIGNED_EARLY_AT_ONCE: Final = 16
# The size of the submission queue. Callers wait when it is full.
MAX_QUEUED_BYTES: Final = 64 << 20
# The envelopes of one batch that await an outcome. Further envelopes would only age in the queue.
BATCH_ENVELOPES_AT_ONCE: Final = 8
# For the same reason, they hold about this many send windows of data.
BATCH_WINDOWS_AT_ONCE: Final = 2

# The default envelope lifetime: long enough for an election and some retries, and short enough to
# resolve an unknown outcome in about a minute.
DEFAULT_VALID_FOR_S: Final = 60.0
# Extra time after `valid_until` in which a resend can learn the outcome. Log time lags by at most
# the allowed clock skew plus one tick.
DECISION_MARGIN_S: Final = 10.0
# How long `close` waits for pending captures. Service managers usually allow 30 seconds.
CLOSE_TIMEOUT_S: Final = 25.0
CLOSED_TIMEOUT_S: Final = 1.0  # extra time to report captures that failed
# The timeout for one attempt, after which the client tries another node.
DEFAULT_ATTEMPT_TIMEOUT_S: Final = 5.0
# The longest lifetime or timeout that a profile can set. A larger number is probably not seconds.
MAX_PROFILE_TIMEOUT_S: Final = 3_600
# After that timeout, a read's response is still accepted for this long.
LATE_RESPONSE_S: Final = 10.0
# The default timeout for reads.
DEFAULT_READ_DEADLINE_S: Final = 15.0
# A connection takes up to four round trips, and the farthest node may be 600 ms away.
CONNECT_TIMEOUT_S: Final = 3.0
# How much longer than the nearest node any other node may take to accept a connection.
DISTANT_CONNECT_S: Final = 5 * SUPPORTED_ROUND_TRIP_S
# How long a client connects only to its first choice, before it tries the other nodes as well.
CONNECT_HEAD_START_S: Final = 0.1
# Idle connections are pinged, and closed if there is no reply. Nodes disconnect clients that ping
# more often than every 10 s.
KEEPALIVE_MS: Final = 12_000
KEEPALIVE_TIMEOUT_MS: Final = 5_000
# A connection with no responses for this long is replaced when a call times out. The threshold
# doubles whenever a replacement does not help, because then the node is just slow.
SILENCE_S: Final = 1.5
MAX_SILENCE_S: Final = 60.0
# The lifetime of a read token. Nodes accept 60 s plus 5 s of skew, so half of that tolerates 30 s
# of skew in either direction.
READ_TOKEN_LIFETIME_S: Final = 32
# The same request reuses a token for up to this long, and the size of the tokens and requests kept.
READ_TOKEN_REUSE_S: Final = 2
MAX_REUSED_TOKEN_BYTES: Final = 256 << 10

# Retry backoff: the delay doubles up to the maximum, with jitter over its upper half.
BACKOFF_FIRST_S: Final = 0.02
BACKOFF_MAX_S: Final = 1.0
# Consecutive leader hints to follow without backoff. More than this means that the nodes disagree.
MAX_HINTS_IN_A_ROW: Final = 2
# A node with a full disk asks for a retry in one second, when another node may lead. After this
# many such responses in a row, all disks are assumed to be full.
MAX_FULL_ANSWERS: Final = 5
# How often an active client created from a profile refreshes the membership, and the per-node
# timeout.
MEMBERS_EVERY_S: Final = 600.0
MEMBERS_TIMEOUT_S: Final = 5.0
# How often a server's client reads its profile again while nodes fail.
RELOAD_PROFILE_EVERY_S: Final = 2.0
# How often a client asks every address for the membership after meeting an unknown CA. A read's
# default deadline allows a second fetch.
UNVERIFIED_FETCH_EVERY_S: Final = 10.0
# That fetch waits this long for the slowest address, so that an honest node is heard.
UNVERIFIED_FETCH_TIMEOUT_S: Final = 5.0
# The size limit for one such response. Nodes send about 64 KiB of proofs at a time.
MAX_UNVERIFIED_BYTES: Final = 1 << 20
# How long a client waits for a connection that it can do without, unless all nodes are distant.
QUICK_CONNECT_S: Final = 0.5
# The maximum number of nodes that leader hints can add. A ledger has at most 9.
MAX_ENDPOINTS: Final = 32

# Ids in one GetAccounts, GetHolds, GetChannels or GetCards request (ledger.proto).
MAX_IDS_PER_READ: Final = 8_192
# Idempotency keys in one FindRecords request (idempotency.proto).
MAX_KEYS_PER_LOOKUP: Final = 1_000
# The least time that a node gets for that request, because it waits 3 s for its archive.
KEY_LOOKUP_TIMEOUT_S: Final = 5.0
# Ids in one GetNames request (ledger.proto). Lower, because names vary in length.
MAX_NAMES_PER_READ: Final = 1_024
# Above this count, names are found by listing all names instead of by individual lookups.
MAX_NAMES_ASKED_ALONE: Final = 16
# The maximum number of price lines in the rate card cache: a few dozen megabytes.
MAX_LINES_KEPT: Final = 65_536
# The signing keys that a client keeps after the program has dropped them, at about 1 kB each.
MAX_RECENT_KEYS: Final = 4_096
# It also keeps the key of each `draft` for this long: twice the longest lifetime of an envelope.
PINNED_KEY_S: Final = 7_200.0
# How long a cached card row stays valid. Superseding a card requires at least one minute's notice.
CARD_ROW_NS: Final = 30_000_000_000
# The maximum number of (provider, model) pairs whose current card is cached.
MAX_CARDS_IN_FORCE: Final = 4_096
# A hold with no observed usage for this long is no longer renewed. This exceeds a model's thinking
# time, but still frees funds in a forgotten hold.
HOLD_IDLE_S: Final = 3_600.0
# The page size for mandates, claims and disputes (ledger.proto).
ROWS_PER_PAGE: Final = 4_096
# The page size for grants.
GRANTS_PER_PAGE: Final = 1_024
# The maximum (ledger.proto) and default page sizes for account history.
MAX_PAGE_RECORDS: Final = 1_000
# The records that each step of the search for a whole call reads, which takes a few minutes.
MAX_CALL_SEARCH_RECORDS: Final = 1_000_000
DEFAULT_PAGE_RECORDS: Final = 100
# The pause between a follower's updates of the projection. Each takes at least four reads.
FOLLOW_INTERVAL_MS: Final = 1_000
# A cache books several pages in one transaction, which writes each index page and sum only once.
# A page takes about 1 MB of memory, and other writers wait for the transaction.
MAX_BOOKED_PAGES: Final = 16
BOOKING_STEP_MS: Final = 300  # of processor time
# The cache of bills updates its sums by customer after this many charges for each customer, model
# and end user that it knows. A bill reads the charges since then, and an update sorts them.
UNSUMMED_ROWS_PER_ID: Final = 4
MAX_UNSUMMED_ROWS: Final = 500_000
READING_STEP_MS: Final = 2_000  # so that a slow link also stores its progress often
# The most history to read while the archive is down. Nodes that report no
# `NodeStatus.first_local_ns` keep at least this much.
LOCAL_LOG_NS: Final = 96 * 86_400 * 1_000_000_000
# The maximum page size for a node's audit log.
MAX_PAGE_READS: Final = 500
# Nodes report a watch's position every 5 s. After this much silence, the client switches nodes.
WATCH_SILENCE_S: Final = 9.0
# After this much history (about 1,000 records), a client looks for a follower to read it from, and
# keeps that choice for a while. The follower may be slower than the leader by a factor and a
# margin, which allow for its own request to the leader within a data center.
LONG_READ_BYTES: Final = 256 * 1024
FOLLOWER_CHOICE_S: Final = 60.0
NEAR_FOLLOWER_FACTOR: Final = 1.25
NEAR_FOLLOWER_MARGIN_S: Final = 0.005
# The maximum number of accounts in one change stream (changes.proto).
MAX_STREAM_ACCOUNTS: Final = 4_096
# Followers' concurrent reads and streams. They leave room among a connection's 100 calls.
MAX_CHANGE_READS: Final = 32
MAX_SHARED_STREAMS: Final = 32
# A follower with this many unread pages leaves its shared stream, and catches up by itself.
MAX_QUEUED_PAGES: Final = 8
# Followers that join a shared stream within this time cause one restart of its call.
STREAM_RESTART_S: Final = 0.02
# The minimum interval between a stream's empty pages, which only advance its cursor.
CURSOR_UPDATE_S: Final = 4.0
# Followers without a stream poll: each after this pause, and all together at about this rate.
POLL_PAUSE_S: Final = 0.1
POLLS_PER_S: Final = 200
# Requests for the start of a watch, and the largest uncertainty about a node's clock that is
# accepted. It exceeds the longest supported round trip.
POSITION_ATTEMPTS: Final = 8
MAX_OFFSET_ERROR_NS: Final = 700_000_000
# The holds and channels that a change stream remembers. It looks older ones up.
MAX_STREAM_ORIGINS: Final = 50_000
# Zones in one GetLimits request (ledger.proto).
MAX_ZONES_PER_READ: Final = 64
# The furthest that an honest ledger's time can be ahead. Nodes refuse to lead after a larger jump.
MAX_AHEAD_NS: Final = 400 * 86_400 * 1_000_000_000
# The maximum skew between synchronized clocks. If a node reports a later time, the client queries
# all nodes, but at most once per interval.
CLOCKS_DIFFER_NS: Final = 2_000_000_000
ASK_TIME_EVERY_S: Final = 30.0
# The number of rejected envelopes that are confirmed with other nodes concurrently. A node serves
# 100 calls per connection.
ENVELOPES_JUDGED_AT_ONCE: Final = 64

# Cross-ledger payments. The maximum count and size of one relayer's offers from one ledger.
MAX_ROUTE_OFFERS: Final = 256
MAX_OFFERS_BYTES: Final = 256 << 10
# The maximum size of an introduction or a members file: a few hundred membership changes.
MAX_INTRODUCTION_BYTES: Final = 2 << 20
# The maximum size of a receipt from a relayer. One with nine signatures is 6 KB.
MAX_RECEIPT_BYTES: Final = 64 << 10
# The timeout for fetching a relayer's offers, and how long they are cached.
OFFERS_TIMEOUT_S: Final = 3.0
OFFERS_KEPT_S: Final = 2.0
# After a relayer or a node times out, payments do not wait for it again for this long.
SILENT_AGENT_S: Final = 30.0
# How long to retry fetching a receipt from an unreachable relayer: enough for a restart.
RECEIPT_TIMEOUT_S: Final = 15.0
# How long to wait for all nodes to sign a receipt before accepting a majority.
ALL_SIGN_S: Final = 2.0
# Extra time to fetch receipts after the deadline, because "paid" is more useful than "unproven".
PROOF_GRACE_S: Final = 5.0
# The maximum number of concurrent receipt requests, to the nodes and to each relayer.
RECEIPTS_AT_ONCE: Final = 16
# Delays between history polls for a single payment, until its watch first responds after 0.1 s.
FIRST_LOOKS_S: Final = (0.005, 0.01, 0.015, 0.025)
# The timeout for a history search, because a malicious node could send endless pages.
LONGEST_SEARCH_S: Final = 300.0
# The number of closed holds that a watch caches for payments that are not waiting yet.
MAX_ENDS_KEPT: Final = 4_096
# The default wait for a payment, and the default time that a relayer has to start paying. The
# latter exceeds clock skew and restart time.
DEFAULT_ARRIVAL_S: Final = 60.0
DEFAULT_PATIENCE_S: Final = 600.0
# By default, routes that keep funds on hold for longer than this are rejected.
DEFAULT_MOST_HELD_S: Final = 7 * 86_400.0
# The maximum size of a request log or an evidence file, which `reconcile` may keep in memory.
MAX_RECONCILED_BYTES: Final = 1 << 30
# The maximum size of a payout file or a file of customers, which is checked in memory: about a
# million rows.
MAX_PAYOUT_BYTES: Final = 64 << 20
# The most rows of a payout file that are paid between two updates of the progress bar.
PAYOUT_ROWS_PER_CALL: Final = 8_000

# The most calls that share an envelope. Priced captures then take 32 to 48 KiB, and holds 64 KiB.
MAX_CAPTURES_PER_ENVELOPE: Final = 128
# Smaller halves would not repay the fixed cost of a second block.
MIN_CAPTURES_PER_HALF: Final = 24
# The least time between a key's shared envelopes while one is in flight. A client then sends about
# 200 a second, an eighth of what a principal sustains, however its calls are spread in time.
CAPTURE_INTERVAL_S: Final = 0.005
# A shared envelope is full at this many records, which holds with attached quotes can reach.
MAX_SHARED_RECORDS: Final = 1_024
# How long captures wait for each other when their payee's quota of envelopes is nearly used up.
MAX_CAPTURE_DELAY_S: Final = 0.25
# A capture is not delayed this close to its deadline or its hold's expiry. An election fits in it.
URGENT_CAPTURE_S: Final = 3.0
# The end of an accepted hold's lifetime is kept for its capture, also on a distant ledger.
CAPTURE_MARGIN_S: Final = 5.0
# After an outage, a payer's renewal may arrive this much later than the payee's first read: its
# backoff, a new connection and a commit. The payee reads the hold at the second interval meanwhile.
LATE_RENEWAL_S: Final = 3.0
LATE_RENEWAL_POLL_S: Final = 0.25
# How long past its last known expiry an accepted hold's report waits for an unreachable ledger.
MAX_EXPIRY_DOUBT_S: Final = 30.0
# Usage that is reported this soon after the previous usage is taken for the next chunk of a stream.
CHUNK_GAP_S: Final = 5.0
# The pauses before a refund is repeated, if its block had no room for another correction.
REFUND_PAUSES_S: Final = (0.1, 0.5, 2.0)
# Up to this age, a hold is accepted although the card's time-dependent prices have changed.
HOLD_PRICES_S: Final = 60.0
# How long an expired hold accepts a late capture, if the client lacks the ledger's genesis.
HOLD_GRACE_S: Final = 3_600.0
# `payments.meter` waits for the ledger's clock if a time of use is at most this far ahead, and then
# a little longer, because the leader may have changed.
MAX_EARLY_USAGE_S: Final = 60.0
EARLY_USAGE_MARGIN_S: Final = 0.25
# The most checks of `holds.accept` that share a read, and their wait while another is in flight.
MAX_CHECKS_PER_READ: Final = 256
CHECK_INTERVAL_S: Final = 0.005
# The entries in each cache of prepared terms or prices. A full cache starts again.
MAX_PREPARED: Final = 256
# How fast other clients are assumed to use up a payee's quota between two reads of it.
FASTEST_ENVELOPES_PER_S: Final = 20_000
# The timeout for reading a payee's quotas. It allows for a new connection to a distant node.
QUOTAS_DEADLINE_S: Final = 3.5
# The least time for which a read of the quotas is used, so that refused holds cause few reads.
QUOTAS_MIN_VALID_S: Final = 0.1
# When to try again after a node has declined to show the quotas. It may have been upgraded.
QUOTAS_UNREADABLE_S: Final = 60.0
# How long a client remembers a payee that has no open holds.
PAYEE_IDLE_S: Final = 600.0
# The most payee accounts of which a client remembers whether they are its own.
MAX_PAYEE_ACCOUNTS: Final = 65_536

# How long to wait for a check of the address book's units, which must not stall offline work.
UNIT_CHECK_S: Final = 2.0
# An honest inviter adds no key. Revoked keys count against a principal's cap under rules 1 and 2.
MAX_INVITER_KEYS: Final = 16
# How often to revoke an inviter's keys, which may be adding others meanwhile.
TAKE_OVER_ROUNDS: Final = 4
