"""The node's size limits, timeouts and tuning constants, each with its rationale.

The limits of the data format are in tallystick_ledger.limits.
"""

from typing import Final

from tallystick_ledger.limits import MAX_CITED_RECORDS

_KIB: Final = 1024
_MIB: Final = 1024 * 1024

# --- between nodes ------------------------------------------------------------------------------

# The least bandwidth that the timeouts allow for, also to clients: 1 Mbit/s.
SUPPORTED_BYTES_PER_S: Final = 125_000
# The largest frame sent or accepted. Matches the default limits of gRPC and the core.
MAX_FRAME_BYTES: Final = 4 * _MIB
# Send queues per peer. Raft limits in-flight appends by count (16 of about 1 MiB). A full queue
# drops messages, and Raft retries.
MAX_BULK_QUEUE_BYTES: Final = 32 * _MIB
MAX_CONTROL_QUEUE_BYTES: Final = 1 * _MIB
# Per-peer backlog awaiting validation. Above it, the peer's stream is not read.
MAX_UNSTEPPED_BYTES: Final = 16 * _MIB
# Reconnect backoff. It starts short, because most disconnects are restarts.
RECONNECT_FIRST_S: Final = 0.05
RECONNECT_LONGEST_S: Final = 1.0
# Redial a peer that neither accepts nor rejects a stream within this time.
STREAM_OPEN_TIMEOUT_S: Final = 5.0
# Warn when a peer is unreachable for this long. A restart takes less.
UNREACHABLE_S: Final = 15.0
# Keepalive for silent connections, on both sides. Raft detects failures much sooner.
KEEPALIVE_MS: Final = 10_000
KEEPALIVE_TIMEOUT_MS: Final = 5_000
# Timeout for the TLS and HTTP/2 handshakes, and so for any non-peer's connection.
PEER_HANDSHAKE_TIMEOUT_MS: Final = 5_000
# A peer makes one call at a time on a connection, but earlier ones may not have closed yet.
MAX_PEER_STREAMS: Final = 4
# Also try a peer's next address if the current one has not responded in this time.
NEXT_ADDRESS_S: Final = 0.25
# The listen backlog, mostly filled by silent connections. The OS may cap it.
BACKLOG: Final = 4_096
# Connections accepted per event loop iteration, at about 20 us each.
CONNECTIONS_AT_ONCE: Final = 16
# Peer port connections that have sent nothing yet. Beyond this, the oldest is closed. A real peer
# sends its first bytes immediately.
MAX_SILENT_PEERS: Final = 128
# Peer port connections without a valid proof, per `PEER_HANDSHAKE_TIMEOUT_MS`: unknown hosts,
# repairs, and nodes with unknown keys (two for each dial). One host can use half.
MAX_UNPROVEN_PEER_CONNECTIONS: Final = 64
# Direct connections that one peer may open per `PEER_HANDSHAKE_TIMEOUT_MS`. It needs two per dial.
# All handshakes share one thread, which this many occupy for 0.1 s.
MAX_PEER_DIALS: Final = 32
# Proofs remembered per peer, to prevent replay.
MAX_SEEN_PROOFS: Final = 4_096
# Redial a peer that owes this many probe responses, which takes six seconds. Unlike a duration, a
# count excludes this node's own pauses.
MAX_UNANSWERED_PROBES: Final = 3

# How long before expiry to warn about the certificate, and how often to check.
CERTIFICATE_WARNING_DAYS: Final = 60
CERTIFICATE_CHECK_S: Final = 600.0
# A newer CA can replace a certificate that expires later, but must leave at least this much time.
MIN_REPLACEMENT_LIFETIME_S: Final = 365 * 86_400.0
# For this long, an older CA cannot replace a newer CA's certificate. A proposal is open as long.
NEWER_CA_PRECEDENCE_S: Final = 7 * 86_400.0
# Enough for all CAs plus a few node certificates. P-256 takes 600 bytes, RSA 2,000.
MAX_OFFERED_CERTIFICATES: Final = 8
MAX_CERTIFICATE_BYTES: Final = 4096

# --- consensus ------------------------------------------------------------------------------------

# The size of one append. Raft limits in-flight appends by count, not by bytes.
MAX_SIZE_PER_MESSAGE: Final = 1 * _MIB
# An append this small has no block, but may carry a new leader's no-op entry. A node accepts it
# even with a full disk.
MAX_EMPTY_APPEND_BYTES: Final = 256
# Fail a read that no quorum confirms in this time, which covers a leader change.
READ_INDEX_TIMEOUT_S: Final = 3.0
# Send another ReadIndex request after this long. The response to the earlier request still counts.
READ_INDEX_RETRY_S: Final = 0.2
# A leader with pending entries and no progress for this long steps down. Large appends extend that.
STALLED_LEADER_S: Final = 10.0
LARGE_APPEND_BYTES: Final = 64 * _KIB
# It may lead again after this many election timeouts without another leader.
SUCCESSOR_ELECTION_TIMEOUTS: Final = 2
# How long a node does not campaign after stalling as leader or with a wrong clock.
NO_CAMPAIGN_S: Final = 30.0
# Minimum log interval per alarm kind and peer. The metrics count every alarm.
ALARM_LOG_INTERVAL_S: Final = 1.0
# Evidence files kept for invalid blocks. More would add no information.
MAX_EVIDENCE_FILES: Final = 16
# How long a stopping leader waits for its successor.
TRANSFER_TIMEOUT_S: Final = 2.0
# Heartbeat intervals that a stopping leader waits for an active follower.
HEARTBEATS_TO_HAND_OVER: Final = 3

# --- clocks and disks, compared (peers/health_probes.py, consensus/leader_eligibility.py) ---------

# Health probes: interval, timeout, and how long a response stays valid.
VITALS_INTERVAL_S: Final = 1.0
VITALS_TIMEOUT_S: Final = 1.0
VITALS_VALID_NS: Final = 10_000_000_000
# Raise an alarm after this long without a response from any peer.
ALONE_NS: Final = 30_000_000_000
# How long a founder's new node waits for the others without an alarm. People start them by hand.
FOUNDING_NS: Final = 30 * 60 * 1_000_000_000
# How long a removed node stays connected: peers may need its vote, and it probes them.
DEPARTURE_S: Final = 30.0
# Grace period for connections with replaced keys, so the node can learn and sign the change.
OLD_KEYS_S: Final = 10.0
# How often the leader checks whether the next membership change can proceed, and each node checks
# for missing proofs.
MEMBERS_CHECK_S: Final = 1.0
# Timeout for a peer to sign a checkpoint, which includes a durable write.
NOTE_TIMEOUT_S: Final = 5.0
# Size of a page of membership proofs (about 3 KiB each). Small, as the RPC is public.
STEP_PAGE_BYTES: Final = 64 * _KIB
# Probe rounds for which a learner must keep up with the log before promotion.
ROUNDS_TO_KEEP_UP: Final = 3
# How long a preferred leader that has failed twice must stay fit. The wait doubles with each
# further failure, and is reset once the node has led for the longest wait.
PREFERRED_FIRST_WAIT_S: Final = 5.0
PREFERRED_LONGEST_WAIT_S: Final = 1_200.0
# A peer's round trip is the shortest of this many probes, because load delays some.
ROUND_TRIPS_REMEMBERED: Final = 5
# Startup grace period before a peer counts as silent. It covers three probes.
LISTEN_NS: Final = 3_000_000_000
# How long an fsync latency sample remains meaningful.
SYNCS_VALID_S: Final = 60.0
# A leader this far behind would reject fresh ids. Ids may be 5 s ahead, and half of that is
# reserved for client clock skew.
CLOCK_BEHIND_NS: Final = 2_500_000_000
# If two clocks disagree and no third breaks the tie, the later one is trusted up to this
# difference. It matches the default envelope lifetime.
MAX_UNDECIDED_NS: Final = 60_000_000_000
# A clock this far past the last block is wrong, but only if a peer's is not: a ledger can be idle
# for days.
CLOCK_FAR_NS: Final = 24 * 3600 * 1_000_000_000
# This far past it, a clock is wrong even if peers agree: they may share a time source.
CLOCK_LEAP_NS: Final = 366 * CLOCK_FAR_NS
# A leader transfers leadership if its fsyncs exceed both this and this multiple of its peers'.
SLOW_SYNC_NS: Final = 200_000_000
SLOW_SYNC_FACTOR: Final = 5
# Samples for the median fsync latency. One slow fsync is not significant.
SYNCS_REMEMBERED: Final = 5
# An fsync that is still in progress after this long is significant by itself.
STALLED_SYNC_NS: Final = 1_000_000_000
# Work up to this size runs on the event loop, where it is cheaper than two thread handoffs.
SMALL_WORK_BYTES: Final = 64 * 1024
# Write on the loop only if the median recent fsync was short and none was long. One in between is
# tolerated: it is usually a wait for a CPU, which a thread would also incur.
SHORT_SYNC_S: Final = 0.002
LONG_SYNC_S: Final = 0.02
# Limits for batching committed blocks that no request waits for: delay, count and size.
GATHER_S: Final = 0.02
GATHERED_BLOCKS: Final = 16
GATHERED_BYTES: Final = 16 * 1024
# How long a reluctant node, with no leader, lets other nodes campaign first.
RELUCTANT_S: Final = 5.0
# Raise an alarm if log time is further ahead of the clocks than this.
LOG_TIME_AHEAD_NS: Final = 5_000_000_000
# How long an alarm is shown by `tallystick status`, as by the Prometheus rule.
RECENT_ALARM_S: Final = 600.0
# The repeat interval for alarms about ongoing conditions.
LASTING_ALARM_S: Final = 60.0
# How soon a leader repeats a failed transfer to a fit peer, after a node recovery.
TRANSFER_RETRY_S: Final = 15.0
# A peer of another restore epoch counts as gone after this long. It redials every second, but each
# of its dead addresses can take `STREAM_OPEN_TIMEOUT_S` first.
OTHER_EPOCH_GONE_S: Final = 20.0

# --- storage --------------------------------------------------------------------------------------

# Measured: larger write buffers cost page faults, smaller ones more flushes.
LOG_WRITE_BUFFER_BYTES: Final = 64 * _MIB
# All nodes have the same log, so size-triggered work would slow them all at once. It is staggered
# over this many turns, by Raft id: each turn shrinks the log's write buffer by one step and delays
# a history index chunk by a third of a chunk.
WRITE_TURNS: Final = 3
LOG_WRITE_BUFFER_STEP_BYTES: Final = 10 * _MIB
TABLE_WRITE_BUFFER_BYTES: Final = 16 * _MIB
# The history index is written in bursts. Its thread waits while half of its buffers are full.
HISTORY_WRITE_BUFFERS: Final = 8
HISTORY_PAUSE_S: Final = 0.005
HISTORY_WAIT_S: Final = 30.0
# Files that RocksDB keeps open; others are opened on demand. The log has one per 64 MiB.
MAX_STORE_FILES: Final = 512
# RocksDB's diagnostic log and its list of files grow with each flush, until they reach these sizes.
MAX_INFO_LOG_BYTES: Final = 128 * _KIB
MAX_MANIFEST_BYTES: Final = 512 * _KIB
# A WAL file is freed once all column families are flushed. This limit flushes the small ones.
MAX_WAL_BYTES: Final = 512 * _MIB
# Evict the synced WAL from the page cache, at most once per second, after this much growth.
CACHED_WAL_BYTES: Final = 4 * _MIB
# How often free memory goes back to the system. Using it again then costs page faults.
TRIM_HEAP_S: Final = 60.0
# The amount of log to read at a time.
READ_CHUNK_BYTES: Final = 4 * _MIB
# A segment ends at the entry that reaches either limit. Both are part of the format, since all
# nodes must cut identically. Startup reads one row per unsealed entry, in at most 0.2 s.
SEGMENT_ENTRIES: Final = 65_536
SEGMENT_BYTES: Final = 64 * _MIB
# The share of one CPU for sealing. While sealing lags, the share rises steadily to its maximum, so
# payments lose little to it in a burst, and always keep most of the CPU.
SEALING_SHARE: Final = 0.1
MAX_SEALING_SHARE: Final = 0.3
SEALING_RAMP_S: Final = 120.0
# A sealing batch, limited by count and by size. It holds the GIL, and so delays payments, for less
# than a millisecond.
SEALED_AT_ONCE: Final = 32
SEALED_AT_ONCE_BYTES: Final = 1 * _MIB
# Delete sealed rows only once this much has accumulated, since deleting them requires a read.
SEALED_ROWS_BYTES: Final = 128 * _MIB
# The unit of decompression, also part of the format. Larger chunks compress no better.
SEGMENT_CHUNK_BYTES: Final = 256 * _KIB
# These four are part of the archive's format (format.md section 20), since all nodes must compute
# the same files. An epoch has at most about 2^22 records, which bounds the memory to build it.
EPOCH_RECORD_BITS: Final = 22
EPOCH_CHUNK_BYTES: Final = 256 * _KIB
# An epoch gets a snapshot after this many times the last snapshot's size in log, or this time.
SNAPSHOT_LOG_FACTOR: Final = 8
SNAPSHOT_EVERY_NS: Final = 14 * 86_400 * 10**9
# The newest notes in which a survey looks for proof of lost log or restores. Each takes a request.
SURVEYED_NOTES: Final = 32
# Decompressed chunks kept in memory: usually 8 MiB, and 40 MiB with the largest blocks.
CACHED_CHUNKS: Final = 32
# Segments whose verified chunks are remembered, at 2.5 KiB for each 64 MiB of log.
FINGERPRINTED_SEGMENTS: Final = 8_192
# The scrubber's default rate, which covers 180 GB of log a day, and its pause after each pass.
SCRUB_BYTES_PER_S: Final = 2 * _MIB
SCRUB_PAUSE_S: Final = 3600.0
# Backoff for a segment that no peer supplied. Each attempt repeats the alarm, so it stays active.
REPAIR_FIRST_RETRY_S: Final = 1.0
REPAIR_LONGEST_RETRY_S: Final = 30.0
# How long a block that cites a damaged segment waits for the repair. Nothing else is applied
# meanwhile, so the node then exits, and a leader is replaced.
REPAIR_WAIT_S: Final = 10.0
# The maximum size of one group commit, which bounds the memory of a batch.
MAX_GROUP_BYTES: Final = 16 * _MIB
# The delay before the sync mark is synced, and so how far it can lag after a power failure.
MARK_SYNC_S: Final = 1.0
# How often a busy node rewrites its ORIGINAL marker (consensus/stale_replica.py). Measured: one
# small fsync per second does not affect the log's fsync rate or latency.
ORIGINAL_INTERVAL_S: Final = 1.0
# Disk space to keep free: 1/MARGIN_SHARE of the disk, up to a cap (storage/disk_space.py).
MARGIN_SHARE: Final = 10
MAX_MARGIN_BYTES: Final = 1024 * _MIB
# Growth step of the file that reserves space for startup. One step suffices to open a store.
RESERVE_STEP_BYTES: Final = 8 * _MIB
# Attempts for a read that is invalidated by concurrently applied blocks.
READS_OF_ONE_STATE: Final = 5
# How often to check free disk space and retry writes that are waiting for it.
DISK_CHECK_S: Final = 0.5
# Minimum interval between leadership transfers for a full disk while no peer is fit.
FULL_LEADER_S: Final = 60.0
# The retry delay suggested to clients while the disk is full.
FULL_RETRY_MS: Final = 1_000
# The largest envelope with which an operator can change members or keys while the disk is full.
MAX_CURE_BYTES: Final = 4 * _KIB
# Each operator's allowance for such envelopes is 1/CURE_MARGIN_SHARE of the margin, within bounds.
# At least a quarter of the margin is free for them, which one operator cannot fill even through
# every voter. The smallest allowance holds about 20 changes of a key.
CURE_MARGIN_SHARE: Final = 256
MIN_CURE_ALLOWANCE_BYTES: Final = 2 * MAX_CURE_BYTES
MAX_CURE_ALLOWANCE_BYTES: Final = _MIB
# Snapshots are written in chunks, so that hashing and writing overlap with other threads.
CHECKPOINT_CHUNK_BYTES: Final = _MIB
CHECKPOINT_SYNC_BYTES: Final = 16 * _MIB
# Keep the previous snapshot too, in case the latest is corrupt.
CHECKPOINTS_KEPT: Final = 2
# Log2 of the span of envelope id times (ms) that one id index row may cover. A lookup reads the
# keys of one span.
ID_SPAN_BITS: Final = 13

# --- old log in the archive -----------------------------------------------------------------------

# The 90 days in which a payment can be corrected, and a margin for leader changes.
CORRECTABLE_LOG_DAYS: Final = 97
# If nodes keep less than that, voters prefetch the cited records that are older than a day. The
# second day is a margin for the corrections in flight.
MIN_KEEP_DAYS: Final = 2
PREFETCH_AGE_NS: Final = 86_400 * 10**9
# How soon the leader repeats a request to prefetch, and how long a confirmation counts.
PREFETCH_RETRY_S: Final = 0.5
PREFETCH_VALID_S: Final = 10.0
# The citations that the leader asks for within that time. Voters remember twice as many (about
# 30 MB), so that no confirmed citation is displaced.
MAX_REQUESTED_RECORDS: Final = 32_768
MAX_PRINCIPAL_REQUESTED_RECORDS: Final = 2_048
MAX_PREFETCHED_RECORDS: Final = 2 * MAX_REQUESTED_RECORDS
# The requests that a node works on at once.
MAX_PREFETCHES: Final = 8_192
MAX_PRINCIPAL_PREFETCHES: Final = 256
# How long one read of a prefetch may take once it has a thread. No client is waiting for it.
PREFETCH_READ_S: Final = 15.0
# The share of the free disk space that excerpts of cited epochs may take.
EXCERPT_DISK_SHARE: Final = 0.1
MAX_EXCERPT_BYTES: Final = 64 * _MIB
# How long an excerpt stays if no block cites it. A voter confirms a record for half of that time
# before it reads the record again.
UNCITED_EXCERPT_S: Final = 240.0
# The default pause between a node's checks of the archive, and the writer's interval.
ARCHIVE_POLL_S: Final = 20.0
# How long a client's read waits for the archive, and how many do so at once in each thread pool.
ARCHIVE_WAIT_S: Final = 3.0
ARCHIVE_READERS: Final = 4
# A node that catches up must read citations faster than the voters prefetch them.
CITATION_READERS: Final = 4 * ARCHIVE_READERS
MAX_CITATION_READS: Final = 256
# How long an empty node waits for the archive's first response, before it starts without it.
FIRST_NOTE_WAIT_S: Final = 15.0
# Resent envelopes whose results are being read from the archive, or wait for their sender's retry.
MAX_ARCHIVE_LOOKUPS: Final = 64
# While there are payments, rebuilding and copying epochs take this share of the time, in pieces
# too short to delay a payment. Beyond a lag of half an epoch, the share rises in proportion.
ARCHIVE_SHARE: Final = 0.3
MAX_ARCHIVE_SHARE: Final = 0.9
ARCHIVE_LAG_RECORDS: Final = 2**21
ARCHIVE_PIECE_S: Final = 0.001
PROGRESS_INTERVAL_S: Final = 10.0
# A node deletes nothing while the archive's log ends earlier than this before its own.
ARCHIVE_LAG_NS: Final = 3_600 * 10**9
# After an outage, the writer needs a few rounds to collect the signatures on the next epoch.
SIGNING_S: Final = 60.0
# The base stays this many signed epochs behind.
EPOCHS_AFTER_BASE: Final = 2
# A step of deletion reads its epochs back first, so an error loses the work for this many.
EPOCHS_DROPPED_A_STEP: Final = 8
# The room for the excerpts that a step stores beyond their cap, as a share of the step's size.
STEP_EXCERPT_SHARE: Final = 0.25
# How often a node estimates the room that its next step needs.
DELETION_ROOM_CHECK_S: Final = 10.0
# The days of unsigned log whose sizes are looked up separately, to estimate a step's size.
DAYS_SIZED_SINGLY: Final = 400
# Attempts for each request while a file is copied or read back. A file takes hundreds of requests,
# so a bucket that fails one in a hundred would otherwise let few files through.
ARCHIVE_READ_ATTEMPTS: Final = 3
# How long deleting waits for the blocks in flight, before it gives up until the next round.
SETTLE_S: Final = 10.0
# A node that is this far behind a signed snapshot installs it, even if the leader has its entries.
INSTALL_BEHIND_NS: Final = 90 * 86_400 * 10**9
# The time in which a node verifies all of its local epochs.
EPOCH_SCRUB_NS: Final = 30 * 86_400 * 10**9
# Each round looks for this many of the local epochs, in turn.
COPIES_CHECKED_A_ROUND: Final = 256
# Indexing an epoch takes 8 bytes of memory for each of its accounts.
EPOCHS_INDEXED_AT_ONCE: Final = 16
OLD_ENTRIES_A_READ: Final = 256
ROWS_A_BATCH: Final = 512
# Accounts whose first record and empty epochs are remembered, to spare reads of the archive.
ACCOUNT_STARTS_KEPT: Final = 4_096
# Ranges of old tree hashes of level 1, and tiles of old leaf hashes (30 kB each), that are
# remembered.
OLD_HASH_RANGES_KEPT: Final = 1_024
OLD_LEAF_TILES_KEPT: Final = 128

# --- the leader's write path ----------------------------------------------------------------------

# A half-full block is proposed without waiting. Under bulk load, three can be uncommitted.
BULK_ENTRIES_IN_FLIGHT: Final = 3
# The largest window of uncommitted blocks: three full blocks, and small blocks beside them.
MAX_UNCOMMITTED_BLOCK_BYTES: Final = BULK_ENTRIES_IN_FLIGHT * _MIB + 256 * _KIB
# The leader's window relative to a client's, so that the rest waits in the fair queue. This leaves
# room for TCP to halve its rate after packet loss.
LEADER_WINDOW_SHARE: Final = 0.6
# After a group with more messages than this, the next group waits for more messages
# (writing/group_commit.py), for a multiple of the commit latency within these bounds.
GROUP_WAIT_ABOVE: Final = 3
GROUP_WAIT_COMMITS: Final = 2
GROUP_WAIT_S: Final = 0.005
GROUP_WAIT_LONGEST_S: Final = 0.025
# Messages queued behind an uncommitted group are verified anyway after this time or size, so that
# bad signatures are reported promptly and verification keeps ahead of bulk load.
UNCOMMITTED_WAIT_S: Final = 0.05
UNVERIFIED_BYTES: Final = 64 * _KIB
# The maximum size of a block, excluding its header.
MAX_BLOCK_BODY_BYTES: Final = 1 * _MIB
# The weight of a correction, so a block stays within its citation limit. A netting weighs 16.
CORRECTION_BYTES: Final = MAX_BLOCK_BODY_BYTES // MAX_CITED_RECORDS
# If nodes may delete old log, the leader refuses corrections of records older than this. It looks
# that record up once per step, and for a limited time keeps an outdated answer if that fails.
CITATION_HORIZON_NS: Final = 91 * 86_400 * 10**9
HORIZON_STEP_NS: Final = 3_600 * 10**9
STALE_HORIZON_NS: Final = 5 * 86_400 * 10**9
# Total size of messages awaiting a response; above it, clients are asked to retry. Each message is
# charged an overhead, which also bounds the number of small ones.
MAX_IN_FLIGHT_BYTES: Final = 64 * _MIB
MESSAGE_OVERHEAD_BYTES: Final = 2 * _KIB
RETRY_AFTER_MS: Final = 50
# One verification batch. Small ones run on the loop, since a thread handoff costs more.
MAX_VERIFY_BATCH_BYTES: Final = 2 * _MIB
SMALL_VERIFY_BYTES: Final = 1024
# Up to 84 payments from the leader or a known connection are verified on the loop. This blocks it
# for 1 ms, or for 20 ms on a follower if every record registers a key.
FAST_PATH_VERIFY_BYTES: Final = 32 * _KIB
# Signatures sampled individually from a new connection's message, in about 0.5 ms.
NEW_CONNECTION_SAMPLE: Final = 8
# A larger message from a new connection is verified in a batch of its own.
NEW_CONNECTION_BATCH_BYTES: Final = 4 * _KIB
# Budgets for looking up the original results of one message's duplicates: bytes read, minimum cost
# per block, and time. Envelopes beyond the budget must be retried.
MAX_ORIGINAL_BYTES: Final = 16 * _MIB
MIN_BLOCK_COST_BYTES: Final = 64 * _KIB
MAX_ID_LOOKUP_S: Final = 0.05
# Blocks read for one envelope whose principal is unknown. Only a copied id needs more than one.
MAX_ID_USES: Final = 4
# The kernel may know of an envelope shortly before its rows are readable.
ORIGINAL_WAIT_S: Final = 10.0

# --- the history index ----------------------------------------------------------------------------

# Records per in-memory chunk, at about two 8-byte postings each. Larger chunks need less merging,
# but take longer to search in memory.
HISTORY_CHUNK_RECORDS: Final = 1 << 19
# Chunks queued for disk. Beyond this, applying waits, which bounds the index's lag.
HISTORY_CHUNKS_WAITING: Final = 4
# Runs of one level that merge into one of the next. Runs at the top level (268 million records,
# with 2^19 and 8) are never merged, which bounds the duration of a merge.
HISTORY_FANOUT: Final = 8
MAX_HISTORY_LEVEL: Final = 4
# Pages (about 32 KiB each) per write. A write holds the GIL and may wait for an fsync, so fewer,
# larger writes stall the event loop less.
HISTORY_PAGES_A_WRITE: Final = 64
# Records per page, and the size after which no record is added. One record can carry the effects of
# 10,000 swept holds, so a response stays below 2.5 MiB.
MAX_PAGE_RECORDS: Final = 1_000
DEFAULT_PAGE_RECORDS: Final = 100
MAX_PAGE_BYTES: Final = 1 * _MIB
# Log bytes read and candidate records scanned per page. At either limit, the response has a page
# token, however few records it contains.
MAX_PAGE_BLOCK_BYTES: Final = 32 * _MIB
MAX_PAGE_CANDIDATES: Final = 4_096
# A page also ends after this long, so that a busy node responds within a client's attempt timeout.
MAX_PAGE_S: Final = 0.5
# The epochs in which a page searches a counterparty's history. Each may need a few S3 requests.
MAX_PAGE_EPOCHS: Final = 8
# Records compared with a counterparty's per page, which takes a few milliseconds.
MAX_PAGE_COMPARED: Final = 1 << 18
# Concurrent history searches. Further ones wait.
HISTORY_READERS: Final = 2
# A thread goes on to further waiting pages for this long, and then returns them together. The trip
# to a thread and back costs about twice as much as building a cached page.
PAGE_BATCH_S: Final = 0.002
# No batches are made for this long after the log has grown. The event loop sends a batch's
# responses in one go, so busy readers would double the latency of payments.
PAGE_BATCH_PAUSE_S: Final = 0.1
# Concurrent envelope lookups. Further ones wait.
ENVELOPE_READERS: Final = 2
# Verified blocks that readers share, and what the objects of one block take besides its bytes.
CACHED_BLOCK_BYTES: Final = 64 * _MIB
CACHED_BLOCK_OVERHEAD_BYTES: Final = 1 * _KIB
# Concurrent watches (one principal can use half), the delay that batches their responses, and the
# interval of progress responses.
MAX_WATCHES: Final = 1_024
WATCH_INTERVAL_S: Final = 0.1
WATCH_PROGRESS_S: Final = 5.0
# Progress responses per event loop iteration, so that payments are served in between.
WATCHES_AT_ONCE: Final = 16
# Accounts per request of the change stream, and the product of accounts and searched records per
# page, which takes a few tenths of a second.
MAX_MERGED_ACCOUNTS: Final = 4_096
MAX_MERGED_SEARCH: Final = 1 << 28
# The node remembers when it applied this many blocks (2 MB), so that a watch can start in the past.
APPLY_TIMES_KEPT: Final = 16_384
# How long before the requested time such a watch may start: if the node was behind the leader, and
# if only the records' timestamps, which come from another clock, can tell the position.
POSITION_LAG_NS: Final = 5_000_000_000
POSITION_SKEW_NS: Final = 250_000_000

# --- clients --------------------------------------------------------------------------------------

# Clients' direct TLS connections, in addition to gRPC. A host can use half of the free slots.
MAX_CLIENT_LINKS: Final = 1_024
# Connections to the client port; excess ones are closed. Reduced if the open file limit is too low
# for these plus the node's own files (store, peers, direct connections, metrics). With a low limit,
# clients get a quarter. Below `FEWEST_FILES`, the node does not start.
MAX_CONNECTIONS: Final = 8_192
OWN_FILES: Final = 768 + MAX_CLIENT_LINKS
FEWEST_FILES: Final = 200
# The node warns at startup if it can accept fewer connections than this.
FEW_CONNECTIONS: Final = 256
# A host may hold this many times as many connections as are free. A lone load balancer thus gets
# four fifths, and the rest is a reserve for other hosts.
LOAD_BALANCER_MULTIPLE: Final = 4
# Streams without a key. gRPC clients may watch the health of each connection. A reflection stream
# may hold a partly received message.
MAX_HEALTH_WATCHES: Final = MAX_CONNECTIONS
MAX_REFLECTION_STREAMS: Final = 128
# A health or reflection request, which the node keeps or echoes.
MAX_PROBE_REQUEST_BYTES: Final = 4 * _KIB
# Minimum interval between warnings about one pool's refusals. The metrics count every refusal.
REFUSAL_LOG_INTERVAL_S: Final = 60.0
# Streams per connection; the client queues the rest. Enough for many unbatched callers.
MAX_CONNECTION_STREAMS: Final = 100
# Close a connection that has not completed its handshake in this time.
HANDSHAKE_TIMEOUT_MS: Final = 10_000
# Close a connection that has had no call for this long.
IDLE_CONNECTION_MS: Final = 15 * 60 * 1000
# At this age a connection gets a GOAWAY, and is closed after the grace period. Nothing else can end
# a call whose client stays connected but does not read.
MAX_CONNECTION_AGE_MS: Final = 60 * 60 * 1000
CONNECTION_GRACE_MS: Final = 60_000
# Ping a silent connection, and close it if there is no response.
CLIENT_KEEPALIVE_MS: Final = 60_000
CLIENT_KEEPALIVE_TIMEOUT_MS: Final = 20_000
# Clients may ping this often, also between calls. Those that ping more are disconnected.
CLIENT_PING_INTERVAL_MS: Final = 10_000
# Call metadata. A read token takes a few hundred bytes.
MAX_METADATA_BYTES: Final = 16 * _KIB
# A Submit message plus overhead and headroom. A call buffers at most this much unread input.
MAX_REQUEST_BYTES: Final = MAX_BLOCK_BODY_BYTES + 4 * _KIB
# New calls that may wait for the event loop, which applies the quotas, and the bytes that are read
# from a connection meanwhile. Beyond these, reading pauses. The number exceeds `MAX_OPEN_CALLS`, so
# that one host's burst meets its own quota before it delays other hosts.
MAX_PENDING_CALLS: Final = 8_192
MAX_PENDING_BYTES: Final = 64 * _KIB
# Requests that handlers take per event loop iteration, which is a few tens of milliseconds of work
# at most. A compressed request counts once more for each of these sizes that it could inflate to.
REQUESTS_AT_ONCE: Final = 128
INFLATED_BYTES_PER_REQUEST: Final = 16 * _KIB
# A stream's handler waits for the client after writing this much. A small response counts for more.
MAX_UNCONFIRMED_BYTES: Final = 64 * _KIB
MIN_RESPONSE_CHARGE_BYTES: Final = 256
# Close a direct connection whose client leaves this many bytes of responses unread.
MAX_UNTAKEN_BYTES: Final = 256 * _KIB
# Timeout for a request to arrive. A client's three concurrent messages of 1 MiB take 25 s at the
# least supported bandwidth.
REQUEST_TIMEOUT_S: Final = 30.0
# End a stream that is idle for this long. The client reopens it on demand.
STREAM_IDLE_S: Final = 300.0
# The delay before rejecting a blocked connection's call, which throttles its retries.
BARRED_DELAY_S: Final = 1.0
# Messages of the maximum size per stream that may await a response, and the small messages that
# count as much (clients/stream_window.py). Beyond this, the stream is not read. The small messages
# allow a client that does not batch about 700 payments a second at 300 ms.
STREAM_WINDOW: Final = 8
STREAM_WINDOW_SMALL_MESSAGES: Final = 256
# Rows per read. The largest responses, GetCards (3.1 MiB) and GetHolds with all options (3.4 MiB),
# fit within a client's 4 MiB limit.
MAX_READ_IDS: Final = 8_192
# Larger reads take over half a millisecond, and run on a thread.
MAX_QUICK_ROWS: Final = 256
# Concurrent reads on such threads. Further ones wait.
STATE_READERS: Final = 2
# Time zones per read, 848 bytes each.
MAX_READ_ZONES: Final = 64
# Price lines per response: a full card, 736 KiB.
MAX_READ_LINES: Final = 4_096
# Names per response, each up to 292 bytes and looked up separately.
MAX_READ_NAMES: Final = 1_024
# Mandates, claims or disputes per response, up to 136 bytes each: about 0.5 MiB.
MAX_READ_ROWS: Final = 4_096
# Grants per response, 336 bytes each with their accounts.
MAX_READ_GRANTS: Final = 1_024
# A read request: the maximum ids plus overhead. Larger ones are rejected before hashing.
MAX_READ_REQUEST_BYTES: Final = MAX_READ_IDS * 16 + 1 * _KIB
# Entries in each cache of read tokens' signatures or of keys' rows, about 2 MB.
CACHED_READERS: Final = 4_096
# The pause between two state digests, as a multiple of the time to compute one.
DIGEST_PAUSES: Final = 4
DIGEST_VALID_S: Final = 60.0  # for callers that accept a cached digest
# How long a read waits for a quorum and for this node to catch up.
READ_TIMEOUT_S: Final = 5.0
# The timeout of a readiness check, below that of `tallystick status`, and the pause between checks.
READY_TIMEOUT_S: Final = 3.0
READY_CHECK_S: Final = 1.0
# How long a stopping node waits for calls in progress.
STOP_GRACE_S: Final = 1.0
# How long the calls that are then ended get to send their status.
STATUS_TIMEOUT_S: Final = 1.0
# How long a node that is asked to stop may take to finish its start.
STOP_START_S: Final = 3.0

# --- log time and checkpoints ---------------------------------------------------------------------

# How often an idle leader checks whether log time must advance.
TICK_CHECK_S: Final = 0.5
# An idle leader ticks this often, so that a quiet year does not look like `CLOCK_LEAP_NS`.
IDLE_TICK_NS: Final = 30 * CLOCK_FAR_NS
# The lifetime of a tick's envelope. A tick that is not ordered by then is obsolete.
TICK_LIFETIME_NS: Final = 60_000_000_000
# Log applied between two state snapshots. Replaying it takes about ten seconds.
CHECKPOINT_EVERY_BYTES: Final = 256 * _MIB
# ... and at least this multiple of the last snapshot's size, to bound the write overhead.
CHECKPOINT_SIZE_FACTOR: Final = 4

# --- signed checkpoints ---------------------------------------------------------------------------

# Maximum age of the checkpoint served when no size is requested. A new one costs two signatures and
# an fsync.
CHECKPOINT_INTERVAL_S: Final = 1.0
# Minimum interval between the fsyncs that precede signing, regardless of demand. Each one delays
# the log by one fsync.
CHECKPOINT_WRITE_INTERVAL_S: Final = 0.1
# Signed checkpoints to cache. Clients request the same one from each node in quick succession.
CHECKPOINTS_REMEMBERED: Final = 256

# --- audit log and operator actions ---------------------------------------------------------------

# About a million entries. Above this, the oldest sixteenth is deleted.
MAX_TRAIL_BYTES: Final = 256 * _MIB
TRAIL_SHARE_DROPPED: Final = 16
# Minimum interval between syncs, which delay the Raft log's. A crash loses this much.
TRAIL_INTERVAL_S: Final = 1.0
# SQLite copies its write-ahead log into the file once it has this size. A nearly full disk keeps
# that much free, but at most 1/TRAIL_MARGIN_SHARE of its margin.
TRAIL_WAL_BYTES: Final = 4 * _MIB
TRAIL_MARGIN_SHARE: Final = 64
# Entries waiting to be written. Above this, calls with AUDIT keys must use another node.
MAX_UNWRITTEN_READS: Final = 10_000
# Limits per audit log entry: ids, and characters of the request's description.
MAX_CONCERNED_IDS: Final = 256
MAX_ASKED_CHARACTERS: Final = 500
# Records and effects per envelope that are scanned for account ids.
MAX_SEARCHED_RECORDS: Final = 256
# Audit log entries per response, up to 4.6 KiB each.
MAX_PAGE_READS: Final = 500
# Operators' envelopes per response. Each requires reading a block from the log.
MAX_PAGE_ACTS: Final = 100

# --- fairness -------------------------------------------------------------------------------------

# Bytes per party and round. Several small messages fit in one round; a 1 MiB message waits for
# sixteen.
FAIR_QUANTUM_BYTES: Final = 64 * _KIB
# Bytes per connection that may await a response, charged before verification.
MAX_CONNECTION_BYTES: Final = 16 * _MIB
# Bytes per signer between verification and ordering, however many connections it uses.
MAX_SIGNER_BYTES: Final = 24 * _MIB
# Block a connection after this many messages with bad signatures, or this many bad signatures. Some
# are tolerated, as a gateway may relay its clients' mistakes.
MAX_STRIKES: Final = 8
MAX_BAD_SIGNATURES: Final = 256
STRIKES_FORGOTTEN_S: Final = 60.0
# The default daily log quota per principal (see `[work]`): 2,000 priced requests per second. An
# attacker needs days to fill each TB.
DAILY_LOG_BYTES: Final = 256 * 1024 * _MIB
# The default catch-up rate for learners (see `[work]`). Each MiB costs the leader under 10 ms, so
# this uses at most a sixth of a CPU, and one TB takes 17 hours.
NEWCOMER_BYTES_PER_S: Final = 16 * _MIB
# Principals whose quota usage is tracked. Those that have used the least are evicted.
MAX_BUDGETS: Final = 65_536
# Connections whose reputation is tracked. The oldest are evicted.
MAX_TRACKED_CONNECTIONS: Final = 65_536
# Concurrent calls on the client port, shared by its connections. Each may hold a partly received
# message. Calls over this limit or their connection's share are rejected.
MAX_OPEN_CALLS: Final = 2_048
# Rejected calls that are read first, to respond with OVERLOADED. Each uses up to 1 MiB.
MAX_TURNED_AWAY: Final = 64
# End a stream whose client takes longer than this to read a response.
ANSWER_WRITE_TIMEOUT_S: Final = 20.0

# How many holds before a capture are searched for the one that names its model.
MAX_SEARCHED_HOLDS: Final = 50_000
