"""The console's limits."""

from typing import Final

# Requests. The counts per minute are for one console process.
MAX_FORM_BYTES: Final = 8 << 10
MAX_FILE_FORM_BYTES: Final = 256 << 10  # the most that a gateway forwards
MAX_REDISPLAYED_CELLS: Final = 7_000  # of a refused import, because each is rendered separately
MAX_FAILED_LOGINS_PER_MINUTE: Final = 10  # from one address
MAX_REQUESTS_PER_MINUTE: Final = 600  # of one login, or of one address without a login
MAX_RUNNING_EACH: Final = 4  # so that one login cannot occupy all threads
MAX_EXPORTS_EACH: Final = 2  # CSV files that one login is downloading
PAGE_THREADS: Final = 16
REPORT_THREADS: Final = 2  # each has an SQLite cache of up to 32 MB
LEDGER_DEADLINE_S: Final = 3
WRITE_DEADLINE_S: Final = 10.0
# A repeated form gets the first response, which can contain a secret that is shown only once.
REPLAY_S: Final = 30
MAX_REPLAYS_EACH: Final = 10

# OpenID Connect.
OIDC_TIMEOUT_S: Final = 5.0
MAX_OIDC_REQUESTS: Final = 8  # so that a provider that hangs cannot occupy all threads
OIDC_DISCOVERY_S: Final = 600  # how long its metadata is cached
OIDC_FLOW_S: Final = 900  # for logging in there
OIDC_REPLAY_S: Final = 86_400  # how long a finished flow is remembered

# Following the ledger.
FOLLOW_EVERY_S: Final = 5.0  # a page also starts a round
FRESH_WAIT_S: Final = 0.15  # how long a page waits for that round
STALE_AFTER_S: Final = 30.0
OWNERS_EVERY_S: Final = 60.0  # how often the owners of new grants are looked up
MAX_CACHED_NAMES: Final = 100_000
MAX_SEARCHED_RECORDS: Final = 2_000  # by one search of history for a page
BACKLOG_DEADLINE_S: Final = 30  # for a page of history that no visitor waits for
BACKLOG_RETRY_S: Final = 0.2

# The operator's and the auditor's pages. Nodes log each read of an AUDIT key, and keep a million.
NODES_EVERY_S: Final = 3.0
AUDIT_EVERY_S: Final = 30.0  # while somebody looks
AUDIT_IDLE_EVERY_S: Final = 900.0
SAVE_TOTALS_EVERY_S: Final = 30.0
RELOAD_AFTER_S: Final = 2
MAX_AUDIT_READS: Final = 1_000  # of each node
MAX_OPERATOR_ACTS: Final = 200

# Pages.
ROWS_PER_PAGE: Final = 50
TOP_ROWS: Final = 20
OVERVIEW_ROWS: Final = 5
RECENT_ANSWERS: Final = 200  # to disputes, among which a reopened one is recognized
LATEST_CALLS: Final = 8  # on a customer's page
SUGGESTED_CUSTOMERS: Final = 200  # in the filter of calls; other names can be typed
BOOKS_ROWS: Final = 200  # on a page, and in one query of the projection
BOOKS_REUSE_NS: Final = 300 * 10**9  # for a month that has ended, and for further pages
BOOKS_RETRIES: Final = 3  # for each customer, so that an election does not discard the others
BOOKS_READS_IN_FLIGHT: Final = 8  # each customer takes two requests to a node
CHART_SERIES: Final = 5  # the other models share one color
EXPORT_WAIT_S: Final = 10.0  # for a month's report, before a waiting page is sent
EXPORT_PAGE_ROWS: Final = 1_000
AUDIT_ROWS: Final = 20  # an entry takes several lines on a phone
MAX_NEW_MODELS: Final = 20  # in one form; the server may get requests for all of them at once
MODEL_LIST_WAIT_S: Final = 4.0  # for vendors' prices, so that a dead server hardly delays a page
APPLY_WAIT_S: Final = 3.0  # for the workers to run a saved route, before the page says otherwise
APPLY_POLL_S: Final = 0.1
MAX_CODES_PER_BATCH: Final = 500

# What one statement reads at most, so that it takes seconds. Further usage is "Other calls".
MAX_STATEMENT_RECORDS: Final = 20_000  # of its account's history, or it has no balances
MAX_STATEMENT_PRICE_LOOKUPS: Final = 100
MAX_STATEMENT_CALLS: Final = 20_000  # of the days that have several prices for one model

# A customer is running low if its balance lasts fewer days than this, at last week's rate.
LOW_DAYS: Final = 3
LOW_CHECK_EVERY_S: Final = 60.0
LOW_CHECK_PAUSE_S: Final = 5.0  # the least time between two sweeps
LOW_RECHECK_S: Final = 3_600.0  # for a balance that is neither low nor falling fast
LOW_READ_PAUSE_S: Final = 0.01
