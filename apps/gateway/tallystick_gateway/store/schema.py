"""The database's current tables. A change needs a new step in `migrations/`.

The database holds credentials, records of outside payments and derived data, never balances. Ids
are in hexadecimal, and times in seconds since 1970 unless their name ends in `_ns`.
Each `sealed` column is encrypted: see `encryption.py`.

A table whose rows grant access or money is defined with `_define_bound_table`. Read it with
`Database.rows` and write it with `Database.put`. A column that is added to it later needs a
`server_default`, which keeps the existing MACs valid.
"""

from typing import Any, Final

from sqlalchemy import (
    JSON,
    BigInteger,
    Boolean,
    Column,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
    inspect,
    select,
)
from sqlalchemy.types import TypeEngine

from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store import migrations

METADATA: Final = MetaData()
BOUND: Final[list[Table]] = []


def _define_bound_table(name: str, *columns: Column[Any]) -> Table:
    """Defines a table with `mac`, which binds all other columns to the gateway's secret."""
    BOUND.append(Table(name, METADATA, *columns, Column("mac", LargeBinary)))
    return BOUND[-1]


# One row. Each change increments `revision` and stamps its rows with it, so that workers find what
# changed. The increment locks the row, so changes commit in the order of their revisions.
STATE: Final = Table(
    "gateway_state",
    METADATA,
    Column("schema_version", Integer, primary_key=True, autoincrement=False),
    Column("last_revision", BigInteger, nullable=False, key="revision"),
    Column("account", Text),
    Column("secret_check", LargeBinary),
    Column("restored_at_ns", BigInteger, nullable=False, server_default="0"),
)
# See `key_rows.StoredKey`. `position` gives the order of creation.
API_KEYS: Final = _define_bound_table(
    "api_keys",
    Column("id", Text, primary_key=True),
    Column("hash", Text, nullable=False, unique=True),
    *(
        Column(each, Text, nullable=False, index=True)
        for each in ("name", "account", "member_id", "tag", "parent")
    ),
    *(Column(each, Text, nullable=False) for each in ("label", "made_by", "acts_for")),
    Column("is_lead", Boolean, nullable=False),
    *(Column(each, JSON, nullable=False) for each in ("terms", "kept_terms")),
    *(Column(each, BigInteger, nullable=False) for each in ("made_at", "revoked_at", "position")),
    Column("revision", BigInteger, nullable=False, index=True),
)
CUSTOMERS: Final = _define_bound_table(
    "customers",
    Column("account", Text, primary_key=True),
    Column("principal", Text, nullable=False),
    Column("name", Text, nullable=False, index=True),
    *(
        Column(each, Text, nullable=False, server_default="")
        for each in ("display_name", "contact", "state", "team_key", "default_budget", "takeover")
    ),
    Column("is_managed", Integer, nullable=False, server_default="0"),
    Column("zone", Text, nullable=False, server_default="UTC"),
    Column("terms", JSON, nullable=False),
    Column("wanted_json", Text, nullable=False, server_default=""),
    Column("is_unfinished", Integer, nullable=False, server_default="0", index=True),
)
OWNER_KEYS: Final = _define_bound_table(
    "owner_keys",
    Column("account", Text, primary_key=True),
    Column("sealed", LargeBinary, nullable=False),
)
# See `members.Member`. `sealed` has the private SPEND key, and then the earlier ones.
MEMBERS: Final = _define_bound_table(
    "members",
    Column("id", Text, primary_key=True),
    *(Column(each, Text, nullable=False) for each in ("account", "principal", "identity", "label")),
    *(Column(each, Text, nullable=False) for each in ("spend_key", "first_key", "mandate")),
    *(Column(each, JSON, nullable=False) for each in ("mandates", "terms", "lead_terms")),
    Column("anchor_key", Text, nullable=False),
    Column("joined_at", BigInteger, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("removed_at", BigInteger, nullable=False, server_default="0"),
    *(
        Column(each, Text, nullable=False, server_default="")
        for each in ("added_by", "wanted_json")
    ),
    Column("is_retiring", Integer, nullable=False, server_default="0"),
    Column("is_unfinished", Integer, nullable=False, server_default="0", index=True),
)
Index("ix_members_account", MEMBERS.c.account, MEMBERS.c.identity)
Index("ix_members_spend_key", MEMBERS.c.spend_key, MEMBERS.c.account)
# See `debits.py`.
WITHDRAWALS: Final = _define_bound_table(
    "withdrawals",
    *(Column(each, Text, primary_key=True) for each in ("account", "id")),
    *(Column(each, Text, nullable=False) for each in ("kind", "requested", "amount")),
    Column("created_at", BigInteger, nullable=False),
    Column("envelope", LargeBinary, nullable=False),
    Column("created_at_ns", BigInteger, nullable=False, server_default="0"),
    Column("sequence", BigInteger, nullable=False, server_default="0"),
    Column("epoch", BigInteger, nullable=False, server_default="0"),
    Column("may_be_lost", Integer, nullable=False, server_default="0"),
    Column("repeated_amount", Text, nullable=False, server_default="0"),
    Column("shortfall", Text, nullable=False, server_default="0"),
)
# The latest restore of the ledger after which a subject, such as the debits, has been checked.
# The row of `people.begin_default_pause` has a time instead.
RESTORE_CHECKS: Final = _define_bound_table(
    "restore_checks",
    Column("subject", Text, primary_key=True),
    Column("epoch", BigInteger, nullable=False),
)
# `totals` caches the running totals of the commission, which can be derived from the ledger.
PROVIDERS: Final = _define_bound_table(
    "providers",
    Column("account", Text, primary_key=True),
    Column("name", Text, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("is_removed", Boolean, nullable=False),
    Column("is_suspended", Boolean, nullable=False),
    Column("totals", JSON, nullable=False),
    Column("position", BigInteger, nullable=False),
    Column("revision", BigInteger, nullable=False),
)
# For the next three, see `provider_records.py`.
PUBLISHED_CARDS: Final = _define_bound_table(
    "published_cards",
    Column("account", Text, primary_key=True),
    Column("cards", JSON, nullable=False),
    Column("pending", Text, nullable=False),
)
COMMISSION_PROGRESS: Final = _define_bound_table(
    "commission_progress",
    Column("account", Text, primary_key=True),
    Column("epoch", BigInteger, nullable=False),
    Column("positions", JSON, nullable=False),
    Column("cursors", JSON, nullable=False),
)
SIGNED_LINKS: Final = _define_bound_table(
    "signed_links",
    Column("account", Text, primary_key=True),
    Column("signed_at_ns", BigInteger, nullable=False),
)
# `inferred_from` is the expired mandate whose API keys have taken this mandate as its renewal.
# `has_expired` once the ledger has shown it past its expiry, without a cancellation.
KNOWN_MANDATES: Final = _define_bound_table(
    "known_mandates",
    Column("mandate", Text, primary_key=True),
    Column("ledger_row", Text, nullable=False, server_default=""),
    Column("successor", Text, nullable=False, server_default=""),
    Column("inferred_from", Text, nullable=False, server_default=""),
    Column("has_expired", Integer, nullable=False, server_default="0"),
)
CUSTODY_SEED: Final = _define_bound_table(
    "custody_seed",
    Column("name", Text, primary_key=True),
    Column("sealed", LargeBinary, nullable=False),
    Column("next_index", BigInteger, nullable=False),
    Column("is_exported", Boolean, nullable=False),
    Column("is_replacing", Boolean, nullable=False),
)
NAME_OWNER: Final = _define_bound_table(
    "name_owner",
    Column("name", Text, primary_key=True),
    Column("principal", Text, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
)
# `name` is a model server's address.
SERVER_KEYS: Final = _define_bound_table(
    "server_keys",
    Column("name", Text, primary_key=True),
    Column("sealed", LargeBinary, nullable=False),
)
REPLICA_FILES: Final = _define_bound_table(
    "replica_files",
    Column("name", Text, primary_key=True),
    Column("sealed", LargeBinary, nullable=False),
)
# The console's login links and sessions, by the SHA-256 of their secrets: see `logins.py`.
LOGINS: Final = _define_bound_table(
    "logins",
    Column("hash", Text, primary_key=True),
    Column("is_link", Boolean, nullable=False),
    Column("role", Text, nullable=False),
    Column("subject", Text, nullable=False, index=True),
    Column("created_at", BigInteger, nullable=False),
    Column("expires_at", BigInteger, nullable=False, index=True),
    Column("person", Text, nullable=False, server_default=""),
    Column("is_lead", Integer, nullable=False, server_default="0"),
    Column("person_id", Text, nullable=False, server_default=""),
)
# Who logs in as which member by single sign-on: see `people.py`.
PEOPLE: Final = _define_bound_table(
    "people",
    Column("account", Text, primary_key=True),
    Column("person_id", Text, primary_key=True),
    Column("member_id", Text, nullable=False, index=True),
    Column("issuer", Text, nullable=False),
    Column("logged_in_at", BigInteger, nullable=False),
)
SIGN_UPS: Final = _define_bound_table(
    "sign_ups",
    Column("id", Text, primary_key=True),
    *(Column(x, Text, nullable=False) for x in ("kind", "note", "account", "attempt")),
    *(Column(x, BigInteger, nullable=False) for x in ("created_at_ns", "expires_at", "held_until")),
    Column("is_revoked", Boolean, nullable=False),
)
# What a stranger may sign up with.
SIGN_UP_KINDS: Final = _define_bound_table("sign_up_kinds", Column("kind", Text, primary_key=True))
# Outside payments, which are never deleted: see `payments.py`. Amounts have 128 bits, so
# they are text. `sequence` is 0 until the transfer is known to be committed.
CREDITS: Final = _define_bound_table(
    "credits",
    Column("source", Text, primary_key=True),
    Column("payment_id", Text, primary_key=True),
    Column("account", Text, nullable=False, index=True),
    Column("amount", Text, nullable=False),
    Column("note", Text, nullable=False),
    Column("created_at_ns", BigInteger, nullable=False, index=True),
    Column("sequence", BigInteger, nullable=False, index=True),
    Column("failure", Text, nullable=False),
    Column("envelope", LargeBinary, nullable=False),
    Column("float_account", Text, nullable=False, server_default=""),
)
# A cache of the float's history on the ledger, by idempotency key.
FLOAT_TRANSFERS: Final = _define_bound_table(
    "float_transfers",
    Column("reference", Text, primary_key=True),
    Column("float_account", Text, nullable=False),
    Column("account", Text, nullable=False),
    Column("amount", Text, nullable=False),
    Column("sequence", BigInteger, nullable=False),
    Column("timestamp_ns", BigInteger, nullable=False, index=True),
)
CODE_BATCHES: Final = _define_bound_table(
    "code_batches",
    Column("id", Text, primary_key=True),
    Column("note", Text, nullable=False),
    Column("amount", Text, nullable=False),
    Column("size", Integer, nullable=False),
    Column("created_at_ns", BigInteger, nullable=False),
    Column("expires_at", BigInteger, nullable=False),
    Column("is_revoked", Boolean, nullable=False),
)
# A code is redeemed if `credits` has a row whose `payment_id` is its hash.
CODES: Final = _define_bound_table(
    "codes",
    Column("hash", Text, primary_key=True),
    Column("batch", Text, nullable=False, index=True),
    Column("was_credited", Integer, nullable=False, server_default="0"),
)
STRIPE_REFUNDS: Final = _define_bound_table(
    "stripe_refunds",
    Column("intent", Text, primary_key=True),
    *(Column(x, Text, nullable=False) for x in ("refunded", "disputed", "reviewed")),
    Column("is_full", Boolean, nullable=False),
)
LOST_CALLS: Final = _define_bound_table(
    "lost_calls",
    Column("timestamp_ns", BigInteger, primary_key=True, autoincrement=False),
    Column("receipt", BigInteger, nullable=False),
    *(
        Column(each, Text, nullable=False)
        for each in ("hold", "provider", "customer", "customer_account", "key", "model", "amount")
    ),
    Column("usage", JSON, nullable=False),
)
UNCHARGED_CALLS: Final = Table(
    "uncharged_calls",
    METADATA,
    Column("hold", Text, primary_key=True),
    Column("time", BigInteger, nullable=False, index=True),
    Column("account", Text, nullable=False),
    Column("amount", Text),
    Column("model", Text),
    Column("reason", Text, nullable=False),
)
# How far `float_transfers` is complete: see `float_cache.FloatCursor`. `timestamp_ns` is unused.
FLOAT_PROGRESS: Final = _define_bound_table(
    "float_progress",
    Column("float_account", Text, primary_key=True),
    *(Column(x, BigInteger, nullable=False) for x in ("epoch", "sequence", "timestamp_ns")),
    Column("debits", Text, nullable=False),
    Column("is_verified", Boolean, nullable=False),
)
# `once` is the idempotency key of an event. `details` is JSON.
AUDIT_LOG: Final = _define_bound_table(
    "audit_log",
    Column("number", BigInteger, primary_key=True, autoincrement=False),
    Column("time", BigInteger, nullable=False),
    *(Column(x, Text, nullable=False) for x in ("id", "actor", "action", "subject", "details")),
    Column("once", Text, nullable=False, index=True),
)
# The number of the last entry, and of the last one that the webhook has delivered.
AUDIT_CURSORS: Final = _define_bound_table(
    "audit_cursors",
    Column("name", Text, primary_key=True),
    Column("number", BigInteger, nullable=False),
    Column("holder", Text, nullable=False, server_default=""),
    Column("held_until", BigInteger, nullable=False, server_default="0"),
)
ADMIN_TOKENS: Final = _define_bound_table(
    "admin_tokens",
    Column("hash", Text, primary_key=True),
    *(Column(x, Text, nullable=False) for x in ("name", "scopes")),
    *(Column(x, BigInteger, nullable=False) for x in ("created_at", "revoked_at")),
)
# The tables whose rows are deleted once they have expired. They are not in backups.
EXPIRING: Final[list[Table]] = []


def _define_expiring_table(
    table_name: str,
    /,
    *optional: Column[Any],
    is_large: bool = False,
    **required: type[TypeEngine[Any]],
) -> Table:
    """Defines a table with `expires_at`. The first required column is its primary key."""
    key, *others = required
    table = Table(
        table_name,
        METADATA,
        Column(key, required[key], primary_key=True, autoincrement=False),
        *(Column(each, required[each], nullable=False) for each in others),
        *optional,
        Column("expires_at", BigInteger, nullable=False, index=is_large),
    )
    EXPIRING.append(table)
    return table


X402_CLAIMS: Final = _define_expiring_table(
    "x402_claims", is_large=True, hold=Text, count=BigInteger
)
RATE_COUNTERS: Final = _define_expiring_table(
    "rate_counters", is_large=True, family=Text, count=BigInteger
)
CUSTOMER_LEASES: Final = _define_expiring_table("customer_leases", account=Text, holder=Text)
CONVERSATIONS: Final = _define_expiring_table(
    "conversation_upstreams", is_large=True, conversation=Text, upstream=Text
)
# What running gateways publish for the console and for `gateway status`: see `status.py`.
OFFERS: Final = _define_expiring_table(
    "published_offers",
    Column("region", Text), Column("context_length", BigInteger), Column("prices", JSON),
    position=Integer, model=Text, provider=Text, account=Text, max_output=BigInteger,
)  # fmt: skip
SERVERS: Final = _define_expiring_table(
    "published_servers",
    position=Integer, provider=Text, account=Text, url=Text, models=JSON, is_up=Boolean,
)  # fmt: skip
WORKERS: Final = _define_expiring_table(
    "worker_status",
    Column("count_ratios", JSON, nullable=False, server_default="[]"),
    id=Text, name=Text, seen_at=BigInteger, is_ledger_unreachable=Boolean, is_journal_full=Boolean,
    ending=Integer, health=JSON, attempts=JSON,
)  # fmt: skip
RUNNING_ROUTES: Final = _define_expiring_table("running_routes", id=Text, routes=JSON)
FAILED_REQUESTS: Final = _define_expiring_table(
    "failed_requests",
    id=Text, time_ns=BigInteger, account=Text, tag=Text, model=Text, provider=Text, status=Integer,
    code=Text, message=Text,
)  # fmt: skip
Index("ix_failed_requests_time_ns", FAILED_REQUESTS.c.time_ns)
Index("ix_failed_requests_account", FAILED_REQUESTS.c.account, FAILED_REQUESTS.c.time_ns)
PROBLEMS: Final = _define_expiring_table("replica_problems", replica=Text, problems=JSON)
FINDING_PREFIX: Final = "finding "  # of the rows of PROBLEMS that outlast their reporter
REMOVALS: Final = _define_expiring_table("provider_removals", provider=Text, reason=Text)


FIRST_BOUND_VERSION: Final = 4


def version_of(connection: Connection) -> int:
    """Returns a database's schema version; 0 if it is empty.

    Raises:
        ConfigurationError: A later release has written it.
    """
    if not inspect(connection).has_table(STATE.name):
        return 0
    version: int = connection.execute(select(STATE.c.schema_version)).scalar_one()
    if version == 2 and inspect(connection).has_table(UNCHARGED_CALLS.name):
        return 3  # it was recorded as 2
    if version > len(migrations.STEPS):
        raise ConfigurationError(
            f"The gateway's database has schema version {version}, but this release supports only "
            f"{len(migrations.STEPS)}.",
            advice="Upgrade Tallystick, or restore the copy that the upgrade has saved.",
        )
    return version


def refuse_foreign_tables(connection: Connection, *, is_new: bool) -> None:
    """Raises ConfigurationError if another program's table has the name of one of ours."""
    found = inspect(connection)
    for name, table in METADATA.tables.items():
        if found.has_table(name) and (
            is_new
            or {x["name"] for x in found.get_columns(name)} != {x.name for x in table.columns}
        ):
            raise ConfigurationError(
                f"The database has a table `{name}` that does not belong to a gateway.",
                advice="Give the gateway an empty database of its own.",
            )
