"""The exceptions that the SDK raises.

    TallystickError
    ├── ConfigurationError            bad profile, key file or CA: nothing was sent
    ├── InvalidArgument (ValueError)  invalid argument: nothing was sent
    │   └── InvalidVoucher, InvalidQuote
    ├── LookupFailed (LookupError)    an object does not exist, or the key may not read it
    ├── ConnectionFailed              no node was reachable: this request had no effect
    │   └── ArchiveUnavailable        the read needs old log, and the archive is unreachable
    ├── AccessDenied                  not authenticated or not authorized
    ├── ProtocolError                 a node's response violates the protocol
    ├── LedgerForked                  two signed histories of one ledger conflict
    │   └── LedgerRestored            the operators restored the ledger from a backup
    ├── HoldExhausted                 the hold cannot cover more usage: end the stream
    ├── HoldNotAccepted               a caller's hold does not match the offer: do not serve
    ├── OutcomeUnknown                sent, but the outcome is unknown: call `resolve`
    │   └── BatchInterrupted          some rows of a batch may have been paid
    ├── NoRoute                       a cross-ledger payment was not started
    ├── PaymentError                  a cross-ledger payment was started: see `hold`
    │   ├── PaymentReturned           the funds were returned
    │   │   └── PaymentExpired
    │   └── PaymentUnderWay, PaymentUnproved
    ├── Refused                       the whole envelope was rejected
    │   ├── Overloaded                no capacity
    │   │   └── StorageFull, PayeeOverloaded
    │   ├── InvalidEnvelope
    │   │   └── NodeClockJumped
    │   └── NoLeader, TooLate, IdConflict, UnknownKey
    └── RecordRefused                 one committed record was rejected: see `index`
        ├── NotFound
        │   ├── AccountNotFound, UnitNotFound, HoldNotFound, PrincipalNotFound, KeyNotFound
        │   ├── ChannelNotFound, CardNotFound, NameNotFound, CitedNotFound, DisputeNotFound
        │   └── MandateNotFound, QuoteNotFound, ClaimNotFound, GrantNotFound, ListNotFound,
        │       RelationNotFound
        ├── AlreadyExists
        │   └── ReferenceUsed
        │       └── ReferenceConflict
        │           └── AmbiguousKey (InvalidArgument)
        ├── FundsRefused
        │   └── InsufficientFunds, FundsHeld, CreditInUse, MakerCannotPay
        ├── HoldRefused
        │   └── HoldExpired, ClaimOpen, WrongSide
        ├── ChannelRefused
        │   ├── ChannelEnded, ChannelClosing, ChannelExhausted
        │   └── VoucherLowered, BadVoucher, WrongSide
        ├── PriceRefused
        │   └── NotPriced
        ├── CorrectionRefused
        │   ├── CorrectionExceeds, CorrectionTooLate, CitationsFull
        │   └── RepriceRefused, DisputeRefused, WrongSide
        ├── ClaimRefused
        │   └── ClaimOpen, WrongSide
        ├── LimitRefused
        │   └── LimitWidened, ZoneRefused, DelegationInvalid
        ├── KeyRefused, RecoveryRefused, AccountRefused, CardRefused, MandateRefused, QuoteRefused
        ├── NettingRefused, GrantRefused, LimitExceeded, CapExceeded
        └── AtomicAborted, InvalidRecord

Every error has the attributes of `TallystickError`, including a stable `code` and `advice`. An
amount that is not an `int`, such as a bool or a float, raises TypeError before anything is sent.
A record class such as `Transfer` raises ValueError for an invalid field.
"""

from tallystick.errors.base import *  # noqa: F403 - each module's public names are these
from tallystick.errors.batches import *  # noqa: F403
from tallystick.errors.bridges import *  # noqa: F403
from tallystick.errors.records import *  # noqa: F403
from tallystick.errors.refusals import *  # noqa: F403

# Use the public import path in tracebacks, help() and pickles.
Receipt.__module__ = RecordResult.__module__ = "tallystick.results"  # noqa: F405
for _each in [TallystickError, *vars().values()]:  # noqa: F405
    if isinstance(_each, type) and issubclass(_each, TallystickError):  # noqa: F405
        _each.__module__ = __name__
del _each
