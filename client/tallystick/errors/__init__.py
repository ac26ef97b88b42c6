"""What can go wrong, as types.

    TallystickError
    ├── ConfigurationError            profile, key file or CA: nothing was sent
    ├── InvalidArgument (ValueError)  not a valid argument: nothing was built or sent
    │   └── InvalidVoucher, InvalidQuote
    ├── ConnectionFailed              no node was reached: nothing was ordered or read
    ├── AccessDenied                  not authenticated, or not allowed
    ├── ProtocolError                 a node's answer breaks the protocol
    ├── LedgerForked                  two signed histories of one ledger contradict each other
    │   └── LedgerRestored            it goes on from a back-up, by decision of its operators
    ├── HoldExhausted                 the hold cannot cover more usage: end the stream
    ├── OutcomeUnknown                sent, but the outcome is not known: resolve it
    ├── NoRoute, ReferenceTaken       a payment to another ledger was not begun
    ├── PaymentError                  one was begun; `hold` names it
    │   ├── PaymentReturned           the money is back
    │   │   └── PaymentExpired
    │   └── PaymentUnderWay, PaymentUnproved
    ├── Refused                       the whole envelope was not executed
    │   ├── Overloaded: StorageFull   no capacity; the nodes' disks are full
    │   └── NoLeader, TooLate, IdConflict, UnknownKey, InvalidEnvelope
    └── RecordRefused                 one record was ordered and refused; `index` names it
        ├── NotFound
        │   ├── AccountNotFound, UnitNotFound, HoldNotFound, PrincipalNotFound, KeyNotFound
        │   ├── ChannelNotFound, CardNotFound, NameNotFound, CitedNotFound, DisputeNotFound
        │   └── MandateNotFound, QuoteNotFound, ClaimNotFound, GrantNotFound, ListNotFound,
        │       RelationNotFound
        ├── AlreadyExists
        │   └── ReferenceUsed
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

All of them have the attributes of `TallystickError`, such as a stable `code` and advice. Amounts
that are not an `int`, such as a bool or float, raise TypeError before anything is built.
"""

from tallystick.errors.base import *  # noqa: F403 - each module's public names are these
from tallystick.errors.bridges import *  # noqa: F403
from tallystick.errors.records import *  # noqa: F403
from tallystick.errors.refusals import *  # noqa: F403

# Tracebacks, help and pickles name them by where programs import them from.
Receipt.__module__ = RecordResult.__module__ = "tallystick.results"  # noqa: F405
for _each in [TallystickError, *vars().values()]:  # noqa: F405
    if isinstance(_each, type) and issubclass(_each, TallystickError):  # noqa: F405
        _each.__module__ = __name__
del _each
