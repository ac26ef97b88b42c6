"""Every bound of a node, each with its reason.

Bounds of the format are in tallystick_ledger.limits.
"""

from typing import Final

from tallystick_ledger.limits import MAX_CITED_RECORDS

_KIB: Final = 1024
_MIB: Final = 1024 * 1024

# --- between nodes ------------------------------------------------------------------------------

# Largest frame that is sent or taken: gRPC's default limit, and the core's own.
MAX_FRAME_BYTES: Final = 4 * _MIB
# What waits to be sent to one peer. Raft bounds what is in flight by messages (16 of about 1 MiB);
# a queue that is full drops, and Raft sends again.
MAX_BULK_QUEUE_BYTES: Final = 32 * _MIB
MAX_CONTROL_QUEUE_BYTES: Final = 1 * _MIB
# What one peer may have waiting here for its check or step; its lane is not read above that.
MAX_UNSTEPPED_BYTES: Final = 16 * _MIB
# The first reconnect comes soon, because most breaks are restarts; then ever slower.
RECONNECT_FIRST_S: Final = 0.05
RECONNECT_LONGEST_S: Final = 1.0
# A peer that neither accepts nor refuses a lane within that is dialled again.
STREAM_OPEN_TIMEOUT_S: Final = 5.0
# A peer that is away for so long is worth a warning; restarts take less.
UNREACHABLE_S: Final = 15.0
# What both sides do with a silent connection; Raft notices long before.
KEEPALIVE_MS: Final = 10_000
KEEPALIVE_TIMEOUT_MS: Final = 5_000
# For TLS and HTTP/2 to be agreed on; nobody who is not a peer keeps a connection for longer.
PEER_HANDSHAKE_TIMEOUT_MS: Final = 5_000
# A peer opens one on each of its connections; a former one may not have ended yet.
MAX_PEER_STREAMS: Final = 4
# How long an answer to the first bytes of a link may take. Who knows no links may stay silent.
LINK_ANSWER_S: Final = 2.0
# Of a peer's addresses the next one is tried, too, when one has not answered for so long.
NEXT_ADDRESS_S: Final = 0.25
# Connections that the system keeps for a port of the node, most of all silent ones; it may allow
# fewer.
BACKLOG: Final = 4_096
# Connections taken at a port before the event loop does something else; some 20 us each.
CONNECTIONS_AT_ONCE: Final = 16
# Connections to the peer port that have said nothing yet. With one more the first is closed; what a
# node has to say comes with its connection, or a moment later.
MAX_SILENT_PEERS: Final = 128
# Connections to the peer port without the proof that begins a link, in `PEER_HANDSHAKE_TIMEOUT_MS`:
# of strangers, of repairs, and of nodes of earlier releases (two each). A host gets half of them.
MAX_PEER_VISITORS: Final = 64
# Links that one node may begin in `PEER_HANDSHAKE_TIMEOUT_MS`. It needs two, and as many each time
# that it dials anew. All handshakes wait for one thread, which these keep busy for 0.1 s.
MAX_PEER_DIALS: Final = 32
# Proofs of each node that are remembered, so that each is good once.
MAX_SEEN_PROOFS: Final = 4_096
# A link is given up when the peer has not answered on it for so long.
SILENT_LINK_S: Final = 15.0

# How long before its end a node warns of its certificate, and how often it looks.
CERTIFICATE_WARNING_DAYS: Final = 60
CERTIFICATE_CHECK_S: Final = 600.0
# All authorities of a ledger, and some of its own. One of P-256 takes 600 bytes, of RSA 2,000.
MAX_OFFERED_CERTIFICATES: Final = 8
MAX_CERTIFICATE_BYTES: Final = 4096

# --- consensus ------------------------------------------------------------------------------------

# Appends in flight to one peer; a message is about 1 MiB and there is no bound in bytes.
MAX_SIZE_PER_MESSAGE: Final = 1 * _MIB
# An append of that size has no block, but may have what a new leader's term begins with: nodes
# without room take it.
MAX_EMPTY_APPEND_BYTES: Final = 256
# A read that no quorum confirmed in that time is answered with an error; a leader change is over.
READ_INDEX_TIMEOUT_S: Final = 3.0
# One that was lost with a message or a leader is asked for again after that.
READ_INDEX_RETRY_S: Final = 0.2
# Leading without a commit for that long while something waits: step down and let another try.
STALLED_LEADER_S: Final = 10.0
# A node that lost leadership that way, or whose clock is off, stands for no election for that long.
NO_CAMPAIGN_S: Final = 30.0
# Logged at most that often for each kind of alarm and peer; the counters count all.
ALARM_LOG_INTERVAL_S: Final = 1.0
# Evidence files of blocks that failed their check; more of them prove nothing more.
MAX_EVIDENCE_FILES: Final = 16
# How long a stopping leader waits for its successor.
TRANSFER_TIMEOUT_S: Final = 2.0
# So many heartbeats a leader that is to stop waits for somebody who follows it.
HEARTBEATS_TO_HAND_OVER: Final = 3

# --- clocks and disks, compared (peers/health_probes.py, consensus/leader_eligibility.py) ---------

# How often the others are asked, how long one may take to answer, and for how long that counts.
VITALS_INTERVAL_S: Final = 1.0
VITALS_TIMEOUT_S: Final = 1.0
VITALS_VALID_NS: Final = 10_000_000_000
# A node that has heard no other for so long says what may be the reason.
ALONE_NS: Final = 30_000_000_000
# How long a node that was removed stays connected: others may need its vote, and it asks them.
DEPARTURE_S: Final = 30.0
# How long open links last whose keys have ended: the node hears of that by them, and signs it.
OLD_KEYS_S: Final = 10.0
# How often the leader looks whether the nodes of the ledger may take their next step, and each node
# whether it lacks the proof of one.
MEMBERS_CHECK_S: Final = 1.0
# How long a peer may take to sign a checkpoint: it notes durably what it has signed.
NOTE_TIMEOUT_S: Final = 5.0
# Receipts of such steps in one answer, some 3 KiB each. Anybody may ask, so it is little.
STEP_PAGE_BYTES: Final = 64 * _KIB
# So many rounds of questions a follower has to have kept up with the log before it may get a vote.
ROUNDS_TO_KEEP_UP: Final = 3
# How long a node listens after its start before it takes another one for silent: that one is asked
# three times.
LISTEN_NS: Final = 3_000_000_000
# What a sync took says nothing of the disk after so long.
SYNCS_VALID_S: Final = 60.0
# A leader so far behind refuses ids that are made now: they may be 5 s ahead, half of which is left
# to the clocks of clients.
CLOCK_BEHIND_NS: Final = 2_500_000_000
# Of two clocks that differ and have no third to decide, the later one counts up to there. An
# envelope lives for a minute by default.
MAX_UNDECIDED_NS: Final = 60_000_000_000
# A clock so far past the last block is wrong if another node's is not: ledgers are idle for days.
CLOCK_FAR_NS: Final = 24 * 3600 * 1_000_000_000
# And so far past it, it is taken for wrong although the others agree: all may have one source.
CLOCK_LEAP_NS: Final = 366 * CLOCK_FAR_NS
# A leader whose syncs take so long, and so many times as long as the others', hands over.
SLOW_SYNC_NS: Final = 200_000_000
SLOW_SYNC_FACTOR: Final = 5
# That is the median of so many: one slow sync says nothing.
SYNCS_REMEMBERED: Final = 5
# So little is written and applied on the event loop: two hand-overs between threads cost more.
SMALL_WORK_BYTES: Final = 64 * 1024
# It is written there only while the median of the last syncs was short, and none was long. A single
# one between the two is no reason: mostly the node has waited for a processor, as a thread would.
SHORT_SYNC_S: Final = 0.002
LONG_SYNC_S: Final = 0.02
# Committed blocks that nobody waits for gather so long, up to so many and so much.
GATHER_S: Final = 0.02
GATHERED_BLOCKS: Final = 16
GATHERED_BYTES: Final = 16 * 1024
# For so long without a leader a node that should rather not lead leaves it to the others.
RELUCTANT_S: Final = 5.0
# Log time further ahead than that of the clocks is worth an alarm.
LOG_TIME_AHEAD_NS: Final = 5_000_000_000
# An alarm about something that lasts is repeated after that.
LASTING_ALARM_S: Final = 60.0

# --- storage --------------------------------------------------------------------------------------

# Measured: larger write buffers cost page faults, smaller ones more flushes.
LOG_WRITE_BUFFER_BYTES: Final = 64 * _MIB
# All nodes have the same log, so what comes once in so much log would slow them down at the same
# moment. Each node does it in one of so many turns, by its Raft id: for each turn its buffer of the
# log is that much smaller, and a chunk of the history index rests for a third of the next one.
WRITE_TURNS: Final = 3
LOG_WRITE_BUFFER_STEP_BYTES: Final = 10 * _MIB
TABLE_WRITE_BUFFER_BYTES: Final = 16 * _MIB
# Of the history index, which is written in bursts; its thread waits while half of them are full.
HISTORY_WRITE_BUFFERS: Final = 8
HISTORY_PAUSE_S: Final = 0.005
HISTORY_WAIT_S: Final = 30.0
# Files that RocksDB keeps open; it opens others as they are read. The log has one for each 64 MiB.
MAX_STORE_FILES: Final = 512
# Old WAL files are released once all families are flushed; this forces the small ones along.
MAX_WAL_BYTES: Final = 512 * _MIB
# The system is told to forget the synced log once a second, if so much has been added.
CACHED_WAL_BYTES: Final = 4 * _MIB
# One piece of log read at a time.
READ_CHUNK_BYTES: Final = 4 * _MIB
# A segment ends with the entry that brings it to one of these. All nodes have to cut alike, so both
# are part of the format. A start reads a row for each entry behind the last segment: 0.2 s.
SEGMENT_ENTRIES: Final = 65_536
SEGMENT_BYTES: Final = 64 * _MIB
# Sealing a log takes this share of one processor at most, so that it does not slow payments down.
SEALING_SHARE: Final = 0.1
# Where so much comes in that this share is too little, payments need the processor: sealing takes
# this share, and catches up later.
BUSY_SEALING_SHARE: Final = 0.02
# Entries are sealed in pieces of so many, or as many as `SEALED_AT_ONCE_BYTES` have: a piece takes
# less than a millisecond of the interpreter, which payments wait for.
SEALED_AT_ONCE: Final = 32
SEALED_AT_ONCE_BYTES: Final = 1 * _MIB
# Sealed rows stay on the disk until their segments have so much: removing them costs reading them.
SEALED_ROWS_BYTES: Final = 128 * _MIB
# What is decompressed for a single entry; also part of the format. Larger ones save no more room.
SEGMENT_CHUNK_BYTES: Final = 256 * _KIB
# One group of writes under a single sync; bounds the memory of a batch.
MAX_GROUP_BYTES: Final = 16 * _MIB
# The sync mark is synced that long after it moved: a power cut leaves it so much behind.
MARK_SYNC_S: Final = 1.0
# How often a node that writes marks its directory anew (consensus/stale_replica.py): a small synced
# file beside hundreds of syncs of the log, whose rate and delays stay the same (measured).
ORIGINAL_INTERVAL_S: Final = 1.0
# What stays free of a disk: one part of so many, but never more than that (storage/disk_space.py).
MARGIN_SHARE: Final = 10
MAX_MARGIN_BYTES: Final = 1024 * _MIB
# The file that holds room for a start grows in such steps; the smallest suffices to open a store.
RESERVE_STEP_BYTES: Final = 8 * _MIB
# A read that blocks come into is made again so often.
READS_OF_ONE_STATE: Final = 5
# How often a node looks at its disk, and what waits for room looks again.
DISK_CHECK_S: Final = 0.5
# A leader with a full disk hands over no more often: all may be full.
FULL_LEADER_S: Final = 60.0
# How long clients are asked to wait before they send again to a full disk.
FULL_RETRY_MS: Final = 1_000
# A checkpoint is written in pieces so that hashing and writing overlap with other threads.
CHECKPOINT_CHUNK_BYTES: Final = 4 * _MIB
CHECKPOINT_SYNC_BYTES: Final = 16 * _MIB
# The newest and the one before it, should the newest turn out damaged.
CHECKPOINTS_KEPT: Final = 2
# The power-of-two span of envelope id times (ms) that one row of the id index may cover. A lookup
# reads the keys of one span.
ID_SPAN_BITS: Final = 13

# --- the leader's write path ----------------------------------------------------------------------

# Half an entry waits for nobody; up to three such are uncommitted at once (window of bulk load).
BULK_BLOCK_BYTES: Final = 512 * _KIB
BULK_ENTRIES_IN_FLIGHT: Final = 3
# After a group of more messages than that, the next one waits for company
# (writing/group_commit.py): as many times as long as a commit takes, within these bounds.
GROUP_WAIT_ABOVE: Final = 3
GROUP_WAIT_COMMITS: Final = 2
GROUP_WAIT_S: Final = 0.005
GROUP_WAIT_LONGEST_S: Final = 0.025
# Messages behind an uncommitted group are verified after that time even so, or when there are as
# many bytes: who sent bad ones is told, and the checks keep ahead of bulk load.
UNCOMMITTED_WAIT_S: Final = 0.05
UNVERIFIED_BYTES: Final = 64 * _KIB
# What one block holds besides its header.
MAX_BLOCK_BODY_BYTES: Final = 1 * _MIB
# As many corrections fill a block as it may cite records; what nets a unit weighs as 16 of them.
CORRECTION_BYTES: Final = MAX_BLOCK_BODY_BYTES // MAX_CITED_RECORDS
# Messages between arrival and answer; above, clients are told to come back. Each is charged for
# what it costs besides its bytes, so that many small ones are bounded, too.
MAX_IN_FLIGHT_BYTES: Final = 64 * _MIB
MESSAGE_OVERHEAD_BYTES: Final = 2 * _KIB
RETRY_AFTER_MS: Final = 50
# One verification batch; a small one is verified on the loop, since a thread hop costs more.
MAX_VERIFY_BATCH_BYTES: Final = 2 * _MIB
SMALL_VERIFY_BYTES: Final = 1024
# Up to 84 payments are verified on the loop if they come from the leader or a known connection.
# That stops the loop for 1 ms; a follower's for 20 ms if all records register keys.
USUAL_VERIFY_BYTES: Final = 32 * _KIB
# Of a message of a stranger so many signatures are checked first, each alone: half a millisecond.
STRANGER_SAMPLE: Final = 8
# A message of a stranger above that is verified in a batch of its own.
STRANGER_ALONE_BYTES: Final = 4 * _KIB
# What is read to tell one message how its envelopes were answered before, and for how long ids are
# looked up for it; a block counts for at least the smaller figure. The rest is told to come back.
MAX_ORIGINAL_BYTES: Final = 16 * _MIB
MIN_BLOCK_COST_BYTES: Final = 64 * _KIB
MAX_ID_LOOKUP_S: Final = 0.05
# The kernel may know an envelope a moment before its rows can be read.
ORIGINAL_WAIT_S: Final = 10.0

# --- the history index ----------------------------------------------------------------------------

# Records whose postings are gathered in memory before they are packed: 8 bytes a posting, two or so
# a record. More makes runs that need less merging, and a longer piece of memory to search.
HISTORY_CHUNK_RECORDS: Final = 1 << 19
# Chunks on their way to disk. Above, applying waits: so far may the index be behind.
HISTORY_CHUNKS_WAITING: Final = 4
# So many runs of a level become one of the next. Above the highest level (with 2^19 and 8 that is
# 268 million records) they stay as they are, so that no merge takes for ever.
HISTORY_FANOUT: Final = 8
MAX_HISTORY_LEVEL: Final = 4
# Pages (of about 32 KiB) in one write. A write holds the GIL, and may wait for a sync under way:
# fewer and larger ones cost the event loop less.
HISTORY_PAGES_A_WRITE: Final = 64
# Of one answer: records, and the bytes after which no further record is added. One record may bring
# the effects of 10,000 swept holds along, so an answer stays below 2.5 MiB.
MAX_PAGE_RECORDS: Final = 1_000
DEFAULT_PAGE_RECORDS: Final = 100
MAX_PAGE_BYTES: Final = 1 * _MIB
# Log read for one answer, and records looked at for one that are filtered: then it says where to go
# on, however little was found.
MAX_PAGE_BLOCK_BYTES: Final = 32 * _MIB
MAX_PAGE_CANDIDATES: Final = 4_096
# Records of the asker that are compared with those of a counterparty for one answer: some ms.
MAX_PAGE_COMPARED: Final = 1 << 18
# Searches at the same time; the others wait.
HISTORY_READERS: Final = 2
# The same for envelopes that are looked up.
ENVELOPE_READERS: Final = 2
# Watches at the same time, of which one principal alone gets half; how long one waits after an
# answer for more to gather, and how often it hears that nothing has come.
MAX_WATCHES: Final = 512
WATCH_INTERVAL_S: Final = 0.1
WATCH_PROGRESS_S: Final = 5.0

# --- clients --------------------------------------------------------------------------------------

# Links of clients, beside their other connections. A host gets half of what is free.
MAX_CLIENT_LINKS: Final = 1_024
# Connections to the client port; further ones are closed as they come. Fewer where the system does
# not allow the process so many files beside its own: those of the store, peers, links, metrics. Of
# few files a quarter is for clients, and with fewer than `FEWEST_FILES` no node starts.
MAX_CONNECTIONS: Final = 8_192
OWN_FILES: Final = 768 + MAX_CLIENT_LINKS
FEWEST_FILES: Final = 200
# With fewer a node warns at its start.
FEW_CONNECTIONS: Final = 256
# Of one connection; the client queues the rest. Enough for a process full of lone callers.
MAX_CONNECTION_STREAMS: Final = 100
# A connection that has not said hello by then is closed.
HANDSHAKE_TIMEOUT_MS: Final = 10_000
# A connection without a call for that long is closed.
IDLE_CONNECTION_MS: Final = 15 * 60 * 1000
# No connection is older: it is told to go, and closed with what is still open on it after the
# grace. That ends what nothing else can: a call whose client takes no answer and stays.
MAX_CONNECTION_AGE_MS: Final = 60 * 60 * 1000
CONNECTION_GRACE_MS: Final = 60_000
# A silent connection is asked whether it is still there, and closed without an answer.
CLIENT_KEEPALIVE_MS: Final = 60_000
CLIENT_KEEPALIVE_TIMEOUT_MS: Final = 20_000
# Clients may ask as often, also between calls; those who ask more often are sent away.
CLIENT_PING_INTERVAL_MS: Final = 10_000
# Call metadata: a read token has some hundred bytes.
MAX_METADATA_BYTES: Final = 8 * _KIB
# What a stream may have sent without being read. While a message is read, gRPC widens the window
# to that message by itself; more would only be memory that clients fill (measured: 16 MiB here let
# 60 streams hold 940 MiB, and moved 1.2 GiB/s; this moves 2 GiB/s).
UNREAD_STREAM_BYTES: Final = 64 * _KIB
CLIENT_SERVER_OPTIONS: Final = (
    # The message of a Submit, its overhead and room: gRPC's own limit is the last line of defence.
    ("grpc.max_receive_message_length", MAX_BLOCK_BODY_BYTES + 4 * _KIB),
    ("grpc.max_send_message_length", 16 * _MIB),
    ("grpc.max_metadata_size", MAX_METADATA_BYTES),
    ("grpc.absolute_max_metadata_size", 2 * MAX_METADATA_BYTES),
    ("grpc.max_allowed_incoming_connections", MAX_CONNECTIONS),
    ("grpc.max_concurrent_streams", MAX_CONNECTION_STREAMS),
    # It counts calls that have ended a moment ago, too, and breaks off others that the client was
    # allowed to make. What calls cost is bounded by their connection's share (clients/port.py).
    ("grpc.http.overload_protection", 0),
    ("grpc.server_handshake_timeout_ms", HANDSHAKE_TIMEOUT_MS),
    ("grpc.max_connection_idle_ms", IDLE_CONNECTION_MS),
    ("grpc.max_connection_age_ms", MAX_CONNECTION_AGE_MS),
    ("grpc.max_connection_age_grace_ms", CONNECTION_GRACE_MS),
    ("grpc.keepalive_time_ms", CLIENT_KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", CLIENT_KEEPALIVE_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", CLIENT_KEEPALIVE_TIMEOUT_MS),  # the one that gRPC minds
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", CLIENT_PING_INTERVAL_MS),
    ("grpc.http2.max_frame_size", 1 * _MIB),
    ("grpc.http2.lookahead_bytes", UNREAD_STREAM_BYTES),
    ("grpc.http2.write_buffer_size", 1 * _MIB),
    ("grpc.http2.bdp_probe", 0),
    # Two processes on one port would each get half of the clients.
    ("grpc.so_reuseport", 0),
)
# Answers that a client has not taken: of so many bytes its link ends.
MAX_UNTAKEN_BYTES: Final = 256 * _KIB
# A call whose request has not arrived by then is ended: 1 MiB in that time is a slow line.
REQUEST_TIMEOUT_S: Final = 20.0
# A stream without a message for that long is ended; its client opens another when it needs one.
STREAM_IDLE_S: Final = 300.0
# Calls of a barred connection are answered only after that, which slows down who does not care.
BARRED_DELAY_S: Final = 1.0
# Messages of one stream between arrival and answer; beyond, the stream is not read.
STREAM_WINDOW: Final = 8
# Rows of one read. The largest answers are of GetCards, 3.1 MiB, and GetHolds with terms, 2.7 MiB:
# within the 4 MiB that a client takes.
MAX_READ_IDS: Final = 8_192
# A read of more takes a turn on a thread: by then it takes about half a millisecond.
MAX_QUICK_ROWS: Final = 256
# Such reads at the same time; the others wait.
STATE_READERS: Final = 2
# Zones of one read, 848 bytes each.
MAX_READ_ZONES: Final = 64
# Lines of one answer: all that a card may have, 736 KiB.
MAX_READ_LINES: Final = 4_096
# Names of one answer, each up to 292 bytes and looked up for itself.
MAX_READ_NAMES: Final = 1_024
# Rows of mandates, claims or disputes in one answer, up to 136 bytes each: half a message.
MAX_READ_ROWS: Final = 4_096
# Grants in one answer, 336 bytes each with their accounts.
MAX_READ_GRANTS: Final = 1_024
# A read's request: so many ids and a little. More is refused before it is hashed.
MAX_READ_REQUEST_BYTES: Final = MAX_READ_IDS * 16 + 1 * _KIB
# Between two digests of all state pass so many times as long as one takes.
DIGEST_PAUSES: Final = 4
DIGEST_VALID_S: Final = 60.0  # for those who need no new one
# How long a read waits for a quorum and for this node to catch up.
READ_TIMEOUT_S: Final = 5.0
# How long a stopping node lets calls in progress end.
STOP_GRACE_S: Final = 1.0

# --- log time and checkpoints ---------------------------------------------------------------------

# An idle leader looks that often whether log time has to move on.
TICK_CHECK_S: Final = 0.5
# `valid_until` of a tick's envelope; what was not ordered by then is not needed any more.
TICK_LIFETIME_NS: Final = 60_000_000_000
# Log applied between two checkpoints of state: replaying that much takes about ten seconds.
CHECKPOINT_EVERY_BYTES: Final = 256 * _MIB
# ... and at least so many times the size of the last one, so that writing them stays a small share.
CHECKPOINT_SIZE_FACTOR: Final = 4

# --- signed checkpoints ---------------------------------------------------------------------------

# How old the newest one may be that is given to whoever does not name a size: each new one takes
# two signatures and a sync.
CHECKPOINT_INTERVAL_S: Final = 1.0
# How often a node syncs what it is about to sign, whoever asks for whatever: each such sync delays
# those of the log by one.
CHECKPOINT_WRITE_INTERVAL_S: Final = 0.1
# Signed ones that are kept: the nodes are asked for the same ones shortly after one another.
CHECKPOINTS_REMEMBERED: Final = 256

# --- what auditors read and operators did ---------------------------------------------------------

# A million reads or so. Above, the oldest sixteenth goes.
MAX_TRAIL_BYTES: Final = 256 * _MIB
TRAIL_SHARE_DROPPED: Final = 16
# It is written and synced no more often: each sync delays those of the log. A crash loses so much.
TRAIL_INTERVAL_S: Final = 1.0
# Reads that wait to be written; above, AUDIT keys are sent to another node.
MAX_UNWRITTEN_READS: Final = 10_000
# What is kept of one read: ids, and characters of its request in words.
MAX_CONCERNED_IDS: Final = 256
MAX_ASKED_CHARACTERS: Final = 500
# Records and effects of an envelope that are searched for the accounts that it concerns.
MAX_SEARCHED_RECORDS: Final = 256
# Reads of one answer, each with up to 4.6 KiB.
MAX_PAGE_READS: Final = 500
# Envelopes of operators in one answer; for each a block is read from the log.
MAX_PAGE_ACTS: Final = 100

# --- fairness -------------------------------------------------------------------------------------

# What a party may send in one round while others wait too: small messages go several at a time,
# one of 1 MiB waits for sixteen rounds.
FAIR_QUANTUM_BYTES: Final = 64 * _KIB
# Of one connection between arrival and answer, before anything of it is verified.
MAX_CONNECTION_BYTES: Final = 16 * _MIB
# Of one signer between verification and ordering: it gets no more of the node by more connections.
MAX_SIGNER_BYTES: Final = 24 * _MIB
# Messages with bad signatures, or so many of those, after which nothing more is taken from a
# connection: a gateway may pass on some of others' mistakes.
MAX_STRIKES: Final = 8
MAX_BAD_SIGNATURES: Final = 256
STRIKES_FORGOTTEN_S: Final = 60.0
# What each principal may write to the log in a day, unless `[work]` says otherwise: two thousand
# priced requests a second. Who writes only to fill the disks needs days for each TB.
DAILY_LOG_BYTES: Final = 256 * 1024 * _MIB
# Old log that a leader gives newcomers in a second, unless `[work]` says otherwise. Each MiB takes
# the leader less than 10 ms, so this is at most a sixth of a processor, and a TB takes 17 hours.
NEWCOMER_BYTES_PER_S: Final = 16 * _MIB
# Principals whose use is remembered; beyond, the one that wrote least recently is forgotten.
MAX_BUDGETS: Final = 65_536
# Connections of which is known what they have shown; beyond, the oldest are forgotten.
MAX_TRACKED_CONNECTIONS: Final = 65_536
# Calls in progress on the client port, shared by its connections: each may hold a message that has
# partly arrived. Above, and above the share, calls are turned away: see there.
MAX_OPEN_CALLS: Final = 2_048
# So many of them are read first, to be answered in full: at most as many MiB.
MAX_TURNED_AWAY: Final = 64
# The same, of gRPC itself, with room for those that are about to be refused.
MAX_CONCURRENT_CALLS: Final = 8_192
# A client that took an answer of a stream later than that is cut off.
ANSWER_WRITE_TIMEOUT_S: Final = 20.0
