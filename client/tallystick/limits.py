"""Every bound, size and default of the SDK, each with its reason."""

import os
from typing import Final

# One Submit message. What the format and the interface allow; measured as gRPC's best size.
MAX_MESSAGE_BYTES: Final = 1 << 20
# gRPC's own limits on one message. What is sent is ours plus the protobuf frame; what comes is at
# most what nodes send: GetEnvelope has an envelope's effects, several for each of 8,190 records.
MAX_SENT_GRPC_MESSAGE_BYTES: Final = 4 << 20
MAX_GRPC_MESSAGE_BYTES: Final = 16 << 20

# Messages on their way to a node at once. Three keep it busy while answers travel back; more only
# wait in its queue (measured: 1, 3, 8 in flight give 0.65, 1.1, 1.1 M transfers a second).
MESSAGES_IN_FLIGHT: Final = 3
STREAM_WINDOW: Final = 3
# Small messages that are retried after OVERLOADED do not count as in flight, up to this many and
# this size each. Larger ones do, so that bulk senders slow down for an overloaded node.
MAX_PARKED_MESSAGES: Final = 1_024
MAX_PARKED_BYTES: Final = 32 << 10
# A message that follows an answer within that time goes over an open call
# (transport/persistent_stream.py). The call ends when none has come for as long. Nodes give calls a
# minute when a connection is to end.
LINE_IDLE_S: Final = 1.0
LINE_LIFE_S: Final = 45.0
# A link (transport/direct_connection.py) without a message for so long ends; nodes keep it for five
# minutes.
LINK_IDLE_S: Final = 60.0
# Threads that sign what leaves together, and how many envelopes are worth one more of them.
SIGNING_THREADS: Final = min(4, os.cpu_count() or 1)
ENVELOPES_PER_THREAD: Final = 32
# Envelopes up to this size are signed while the next ones are made, so many at a time.
SIGNED_EARLY_BYTES: Final = 4096 if SIGNING_THREADS > 1 else 0
SIGNED_EARLY_AT_ONCE: Final = 16
# Envelopes that wait in the SDK for their turn. A caller that is faster than the ledger waits.
MAX_QUEUED_BYTES: Final = 64 << 20

# How long an envelope may be ordered, from its making. Long enough for an election and some
# retries, short enough that an unknown outcome is decided within about a minute.
DEFAULT_VALID_FOR_S: Final = 60.0
# After `valid_until` a resend cannot be ordered any more, but finds out what became of the first:
# log time follows within the clocks' allowance and a tick.
DECISION_MARGIN_S: Final = 10.0
# A client that closes waits so long for what it still has to charge; those who stop services give
# them half a minute.
CLOSE_TIMEOUT_S: Final = 25.0
CLOSED_TIMEOUT_S: Final = 1.0  # then to say what could not be charged
# One attempt on one node; a node that answers no sooner is given up for another.
DEFAULT_ATTEMPT_TIMEOUT_S: Final = 5.0
# Reads have no bytes to resolve: after this long they fail.
DEFAULT_READ_DEADLINE_S: Final = 15.0
CONNECT_TIMEOUT_S: Final = 2.0
# A connection on which nothing comes is pinged, and closed without an answer. Nodes send clients
# away that ping more often than every 10 s.
KEEPALIVE_MS: Final = 12_000
KEEPALIVE_TIMEOUT_MS: Final = 5_000
# A connection on which calls have waited for that long, and none was answered, is replaced when one
# of them runs into its timeout. The time doubles with each that changes nothing: the node is slow.
SILENCE_S: Final = 1.5
MAX_SILENCE_S: Final = 60.0
# A read token's life. Nodes take 60 s and 5 s more for clocks; half of that bears with clocks that
# are half a minute apart, whichever is ahead. Each attempt signs anew, so none runs out on the way.
READ_TOKEN_LIFETIME_S: Final = 32

# Between attempts: full jitter over the upper half of a delay that doubles up to the bound.
BACKOFF_FIRST_S: Final = 0.02
BACKOFF_MAX_S: Final = 1.0
# A leader hint is followed at once this often in a row; then nodes contradict one another: wait.
MAX_HINTS_IN_A_ROW: Final = 2
# A node whose disk is full asks to come back in a second; by then another one may lead. After so
# many answers of that kind in a row, none has room.
MAX_FULL_ANSWERS: Final = 5
# How often a client that was made from a profile asks who the nodes are, while it is used, and how
# long one node may take to say it.
MEMBERS_EVERY_S: Final = 600.0
MEMBERS_TIMEOUT_S: Final = 5.0
# How long a connection may take that is only there to hear a second opinion: commands wait for it.
QUICK_CONNECT_S: Final = 0.5
# Nodes that hints may add to those configured; a ledger has at most 9.
MAX_ENDPOINTS: Final = 32

# Ids in one GetAccounts, GetHolds, GetChannels or GetCards request (ledger.proto).
MAX_IDS_PER_READ: Final = 8_192
# Ids in one GetNames request (ledger.proto), whose texts are of any length.
MAX_NAMES_PER_READ: Final = 1_024
# More texts than this are looked for in the list of all names instead of each for itself.
MAX_NAMES_ASKED_ALONE: Final = 16
# Has no effect any more; lines are counted instead.
MAX_CARDS_KEPT: Final = 64
# Lines of published rate cards that a client keeps: some dozen megabytes.
MAX_LINES_KEPT: Final = 65_536
# For how long a card's row counts; none is superseded with less than a minute's notice.
CARD_ROW_NS: Final = 30_000_000_000
# Models of providers whose card in force a client remembers.
MAX_CARDS_IN_FORCE: Final = 4_096
# An open block in which nothing is observed for so long no longer keeps its hold: longer than
# models think, and short enough for money that somebody forgot to give back.
HOLD_IDLE_S: Final = 3_600.0
# Rows of mandates, claims or disputes that are asked for at a time (ledger.proto).
ROWS_PER_PAGE: Final = 4_096
# Grants, likewise.
GRANTS_PER_PAGE: Final = 1_024
# Records on one page of a history (ledger.proto), and as many as are asked for unless said.
MAX_PAGE_RECORDS: Final = 1_000
DEFAULT_PAGE_RECORDS: Final = 100
# Reads on one page of a node's trail.
MAX_PAGE_READS: Final = 500
# A node says every 5 s how far a watch is; a silent one is given up for another.
WATCH_SILENCE_S: Final = 9.0
# Zones in one GetLimits request (ledger.proto).
MAX_ZONES_PER_READ: Final = 64
# No honest ledger's time is further ahead of the clocks: its nodes do not lead after such a leap.
MAX_AHEAD_NS: Final = 400 * 86_400 * 1_000_000_000
# Clocks that are kept in time differ by less. Where a node names a later time, all nodes are asked
# for it, but not with each payment: it changes when clocks are set.
CLOCKS_DIFFER_NS: Final = 2_000_000_000
ASK_TIME_EVERY_S: Final = 30.0
# Refused envelopes of one message about which other nodes are asked at the same time.
ENVELOPES_JUDGED_AT_ONCE: Final = 16

# Payments to other ledgers. The routes that one agent offers from one ledger, and their text.
MAX_ROUTE_OFFERS: Final = 256
MAX_OFFERS_BYTES: Final = 256 << 10
# An introduction, or a members file from an agent: some hundred changes of nodes.
MAX_INTRODUCTION_BYTES: Final = 2 << 20
# A receipt from an agent; one with nine signatures has 6 KB.
MAX_RECEIPT_BYTES: Final = 64 << 10
# How long an agent may take to send its offers, and how long payments share them.
OFFERS_TIMEOUT_S: Final = 3.0
OFFERS_KEPT_S: Final = 2.0
# For so long, payments do not wait again for an agent or a node that has let them wait in vain.
SILENT_AGENT_S: Final = 30.0
# How long an agent may be away when it owes a receipt: enough for a restart.
RECEIPT_TIMEOUT_S: Final = 15.0
# How long a receipt waits for the signatures of all nodes, before those of a majority will do.
ALL_SIGN_S: Final = 2.0
# Receipts get so long even after the deadline: "paid" is a better answer than "not proved".
PROOF_GRACE_S: Final = 5.0
# Requests for receipts at a time, to the nodes and to each agent.
RECEIPTS_AT_ONCE: Final = 16
# The pauses before a lone payment reads its history, until its watch answers after 0.1 s.
FIRST_LOOKS_S: Final = (0.005, 0.01, 0.015, 0.025)
# How long a search of a history may take: a lying node can send pages without end.
LONGEST_SEARCH_S: Final = 300.0
# Ended holds that a watch remembers for payments that have not begun to wait yet.
MAX_ENDS_KEPT: Final = 4_096
# How long a payment is awaited, and for how long its agent may still begin: longer than clocks
# differ and than a restart takes.
DEFAULT_ARRIVAL_S: Final = 60.0
DEFAULT_PATIENCE_S: Final = 600.0
# An agent that wants money on hold for longer is no route, unless the caller allows it.
DEFAULT_MOST_HELD_S: Final = 7 * 86_400.0
