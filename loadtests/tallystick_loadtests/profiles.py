"""The workload profiles of `tallystick bench`, described in loadtests/README.md."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from tallystick_ledger.limits import (
    ENVELOPE_PREFIX_BYTES,
    MAX_ENVELOPE_BYTES,
    MAX_RECORDS,
    RECORD_BYTES,
)

# An envelope of one transfer: 256 bytes of header and signature, 128 of record.
SINGLE_ENVELOPE_BYTES: Final = 384
PACKED_PER_MESSAGE: Final = MAX_ENVELOPE_BYTES // SINGLE_ENVELOPE_BYTES
# The last parties are the payees of vouchers, holds and usage. For vouchers, every other party has
# a channel to each payee.
PAYEES: Final = 10
PAYERS: Final = 100
# Records in a full message of two equally sized envelopes.
HELD_RECORDS: Final = (MAX_ENVELOPE_BYTES - 2 * ENVELOPE_PREFIX_BYTES) // (2 * RECORD_BYTES) * 2
# A METER of two meters takes a head and two CONTs.
METER_RECORDS: Final = 3
CLIENT_COUNT: Final = 64
UNBATCHED_CLIENTS: Final = 128
CONSUMERS: Final = 10_000
# The usage events in a call of `meter_many`, and the accounts that they charge.
BATCH_EVENTS: Final = 10_000
EVENT_ACCOUNTS: Final = 2_000
# The records in a page of history.
PAGE_RECORDS: Final = 100
# The idle watchers, and the accounts that each of them follows.
WATCHERS: Final = 100
WATCHED_ACCOUNTS: Final = 40


class Profile(StrEnum):
    BULK = "bulk"
    PACKED = "packed"
    UNARY = "unary"
    CALLERS = "callers"
    LONE = "lone"
    VOUCHERS = "vouchers"
    HOLDS = "holds"
    USAGE = "usage"
    CLIENTS = "clients"
    CLIENTS_STREAM = "clients-stream"
    CLIENTS_UNARY = "clients-unary"
    BALANCES = "balances"
    HISTORY = "history"
    WATCHES = "watches"
    METERED = "metered"
    MANDATES = "mandates"
    UNBATCHED = "unbatched"
    EVENTS = "events"


# The same load over the SDK's direct connections, gRPC streams and unary gRPC calls, and
# the last of these beside idle watchers.
CLIENT_PROFILES: Final = (
    Profile.CLIENTS,
    Profile.CLIENTS_STREAM,
    Profile.CLIENTS_UNARY,
    Profile.WATCHES,
)
# These count a whole call: a hold and its priced capture.
CALL_PROFILES: Final = (Profile.METERED, Profile.MANDATES, Profile.UNBATCHED)
# These count a read where the others count a transfer.
READ_PROFILES: Final = (Profile.BALANCES, Profile.HISTORY)


@dataclass(frozen=True, slots=True)
class Shape:
    """A benchmark profile's numbers of principals and accounts, message size and concurrency.

    Attributes:
        parties: Number of principals. All pay, except the last `PAYEES` in the vouchers, holds and
            usage profiles, the last `WATCHERS` in the watches profile, and the provider in the
            `CALL_PROFILES`.
        accounts_each: Number of accounts per principal.
        transfers_per_message: Records per message, the unit in which latency is measured.
        window: Maximum number of messages in flight in a closed loop.
        open_window: The same for an open loop. Further messages queue in the client, and the wait
            counts as latency.
        messages_per_s: Messages to sign in advance per second of a closed loop, above the best rate
            seen on two cores. Zero if none are signed in advance.
        records_per_request: Records per metered request. Zero for plain transfers.
    """

    parties: int
    accounts_each: int
    transfers_per_message: int
    window: int
    open_window: int
    messages_per_s: int
    records_per_request: int = 0

    @property
    def supports_open_loop(self) -> bool:
        return self.open_window > 0


SHAPES: Final[dict[Profile, Shape]] = {
    # More than three messages in flight only queue in the node (measured: 1, 3 and 8 give 0.65, 1.1
    # and 1.1 M transfers/s).
    Profile.BULK: Shape(1, 10_000, MAX_RECORDS, 3, 8, 110),
    Profile.PACKED: Shape(256, 40, PACKED_PER_MESSAGE, 3, 8, 36),
    Profile.UNARY: Shape(256, 40, 1, 64, 512, 6_000),
    Profile.CALLERS: Shape(16, 1_000, 1, 64, 512, 0),
    Profile.LONE: Shape(1, 1_000, 1, 1, 0, 1_000),
    Profile.VOUCHERS: Shape(PAYERS + PAYEES, PAYEES, MAX_RECORDS, 3, 8, 24, 1),
    Profile.HOLDS: Shape(PAYERS + PAYEES, PAYEES, HELD_RECORDS, 3, 8, 50, 2),
    Profile.USAGE: Shape(PAYERS + PAYEES, PAYEES, MAX_RECORDS, 3, 8, 60, METER_RECORDS),
    Profile.CLIENTS: Shape(CLIENT_COUNT, 16, 1, CLIENT_COUNT, 0, 20_000),
    Profile.CLIENTS_STREAM: Shape(CLIENT_COUNT, 16, 1, CLIENT_COUNT, 0, 12_000),
    Profile.CLIENTS_UNARY: Shape(CLIENT_COUNT, 16, 1, CLIENT_COUNT, 0, 12_000),
    Profile.BALANCES: Shape(CLIENT_COUNT, 1, 1, CLIENT_COUNT, 0, 0),
    Profile.HISTORY: Shape(CLIENT_COUNT, 1, 1, CLIENT_COUNT, 0, 0),
    Profile.WATCHES: Shape(CLIENT_COUNT + WATCHERS, WATCHED_ACCOUNTS, 1, CLIENT_COUNT, 0, 12_000),
    Profile.METERED: Shape(CONSUMERS + 1, 1, 1, 64, 512, 0, 1),
    Profile.MANDATES: Shape(CONSUMERS + 1, 1, 1, 512, 512, 0, 1),
    Profile.UNBATCHED: Shape(CONSUMERS + 1, 1, 1, UNBATCHED_CLIENTS, 0, 24_000, 1),
    Profile.EVENTS: Shape(1, EVENT_ACCOUNTS + 1, BATCH_EVENTS, 1, 0, 0),
}


def operation_of(profile: str) -> str:
    """Returns what a profile's rates count."""
    if profile in CALL_PROFILES:
        return "call"
    if profile == Profile.EVENTS:
        return "event"
    return "read" if profile in READ_PROFILES else "transfer"
