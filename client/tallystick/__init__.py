"""The Python SDK for Tallystick, a token-settlement ledger.

    from tallystick import Client

    with Client.from_profile("my-cluster") as client:
        receipt = client.payments.transfer("alice.usd", "bob.usd", client.read_amount("12.50 USD"))

`Client` is blocking and `AsyncClient` is for asyncio. Both have the same methods. Every type that a
method accepts, returns or raises can be imported from this package. Names are imported lazily to
keep startup fast. `make layouts` lists them in `__init__.pyi` for type checkers and editors.
"""

import os
from importlib import import_module
from importlib.util import find_spec
from typing import Final

# gRPC's fork handlers restart its threads on inconsistent state: half of the children forked during
# a call crashed or hung (grpc/grpc#43055). gRPC reads this variable at import, so it must be set
# here. An existing value is respected.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "false")

_NAMES: Final = {
    "tallystick.async_client": "AsyncClient",
    "tallystick.cross_ledger.introductions": "Introduction",
    "tallystick.cross_ledger.route_offers": "RouteOffer",
    "tallystick.cross_ledger.payments": "BegunPayment BridgedPayment Route",
    "tallystick.resources.channels": "Channel Redeemed",
    "tallystick.holding.blocking_hold": "BlockingHold",
    "tallystick.client": "BlockingStream Client",
    "tallystick.building.draft": "Draft",
    "tallystick.building.envelopes": "Stored",
    "tallystick.building.usage_events": "UsageEvent",
    "tallystick.environment": "Environment",
    "tallystick.errors": """
        AccessDenied AccountNotFound AccountRefused AlreadyExists AmbiguousKey ArchiveUnavailable
        AtomicAborted BadVoucher BatchInterrupted CapExceeded CardNotFound CardRefused
        ChannelClosing ChannelEnded ChannelExhausted ChannelNotFound ChannelRefused CitationsFull
        CitedNotFound ClaimNotFound ClaimOpen ClaimRefused ConfigurationError ConnectionFailed
        CorrectionExceeds CorrectionRefused CorrectionTooLate CreditInUse DelegationInvalid
        DisputeNotFound DisputeRefused FundsHeld FundsRefused GrantNotFound GrantRefused
        HoldExhausted HoldExpired HoldNotAccepted HoldNotFound HoldRefused IdConflict
        InsufficientFunds InvalidArgument InvalidEnvelope InvalidQuote InvalidRecord InvalidVoucher
        KeyNotFound KeyRefused LedgerForked LedgerRestored LimitExceeded LimitRefused LimitWidened
        ListNotFound LookupFailed MakerCannotPay MandateNotFound MandateRefused NameNotFound
        NettingRefused NoLeader NoRoute NodeClockJumped NotFound NotPriced OutcomeUnknown Overloaded
        PayeeOverloaded PaymentError PaymentExpired PaymentReturned PaymentUnderWay PaymentUnproved
        PriceRefused PrincipalNotFound ProtocolError QuoteNotFound QuoteRefused RecordRefused
        RecoveryRefused ReferenceConflict ReferenceUsed Refused RelationNotFound
        RepriceRefused StorageFull TallystickError TooLate UnitNotFound UnknownKey VoucherLowered
        WrongSide ZoneRefused
    """,
    "tallystick.errors.batches": "BatchResult RowOutcome RowStatus",
    "tallystick.errors.key_lookups": "KeyLookup",
    "tallystick.off_ledger.exchange_quotes": "ExchangeQuote make_exchange_quote",
    "tallystick.resources.grants": "GrantState",
    "tallystick.building.references": "reference_number",
    "tallystick.reading.reused_references": "ReferenceUse RepeatedReference",
    "tallystick.reading.history": "HistoryFilter HistoryRecord Outcome RecordPage",
    "tallystick.reading.change_pages": "Change ChangePage CursorPage",
    "tallystick.reading.cursors": "Cursor Restore",
    "tallystick.reading.posting": "Posting",
    "tallystick.holding.reservation": "Hold Reservation",
    "tallystick.holding.pricing": "Priced",
    "tallystick.keys.keyfile": "KeyFile Signer new_key_file read_key_file write_key_file",
    "tallystick.reading.price_comparison": "ListedCard Listing Offer RegisteredName",
    "tallystick.reading.netting_state": "NettingState",
    "tallystick.resources.price_lists": "PublishedCard",
    "tallystick.reading.node_health": "HealthDetails NodeCapacity NodeHealth OldLogStatus",
    "tallystick.reading.quotas": "Quota Quotas",
    "tallystick.reading.node_status": "NodeStatus",
    "tallystick.resources.principals": "Customer",
    "tallystick.prices.adapters": "Reading read_usage",
    "tallystick.prices.errors": """
        BookUnreadable LineReason LineRefused PriceError UnknownModel Unpriced UnpricedReason
        UsageReason UsageRefused
    """,
    "tallystick.prices.meters": "Meter",
    "tallystick.prices.usage": "Usage parse_usage",
    "tallystick.profile": "Profile",
    "tallystick.off_ledger.quotes": "Quote make_quote",
    "tallystick.reading.envelope_lookup": "EnvelopeInfo Presence",
    "tallystick.reading.audit_log": "AuditRead OperatorAct ReadsPage",
    "tallystick.results": "Created Receipt RecordResult",
    "tallystick.holding.sizing": "PastCaptures RollingP95 Sizing WorstCase",
    "tallystick.resources.limits": "LimitOf",
    "tallystick.reading.powers": "Powers",
    "tallystick.reading.unit_totals": "UnitTotals",
    "tallystick.resources.proposals": "Order",
    "tallystick.resources.rules": "RulesState",
    "tallystick.transport.bulk_submit_stream": "MessageOutcome SubmitStream",
    "tallystick.off_ledger.vouchers": "Voucher",
    "tallystick.x402": "X402Offer X402Payment X402Scheme",
    "tallystick_ledger.proofs.cross_ledger": "Crossing reference_of verify_crossing",
    "tallystick_ledger.codes": "Code",
    "tallystick_ledger.genesis": "Genesis",
    "tallystick_ledger.ids": """
        AccountId CardId ChannelId ClaimId EnvelopeId GrantId HoldId LedgerId ListId MandateId
        NameId PrincipalId PublicKey SequenceNumber TimestampNs UnitId
    """,
    "tallystick_ledger.signing.keys": "SigningKey",
    "tallystick_ledger.proofs.signed_notes": "Note",
    "tallystick_ledger.proofs.receipts": "SignedReceipt",
    "tallystick_ledger.records": """
        Approval Capture CaptureSource CardTerms CorrectionReason Destination Kind LimitTarget
        LimitWindow NameKind Overrun Price PrincipalType QuoteLine Record Refund Release Reserve
        ReturnReason Scope ServedUsage Transfer
    """,
    "tallystick_ledger.results": "Cause",
    "tallystick_ledger.state_rows": """
        AccountFlags AccountRow CardRow ChannelRow ClaimRow CorrectionRow DestinationRow DisputeRow
        HoldRow HoldStatus KeyRow KeyStatus LimitRow MandateRow PriceLineRow RecoveryRow TermsRow
        UnitControlRow UnitRow ZoneRow
    """,
    "tallystick_ledger.time_zones": "ZoneTable",
}
_HOMES: Final = {name: module for module, names in _NAMES.items() for name in names.split()}

__all__ = ["__version__", *_HOMES]  # noqa: PLE0604 - they are strings


def __getattr__(name: str) -> object:
    """Imports a public name or a submodule on first access (PEP 562)."""
    if name == "__version__":
        value: object = import_module("importlib.metadata").version("tallystick")
    elif name in _HOMES:
        value = getattr(import_module(_HOMES[name]), name)
    elif name.isidentifier() and name[0] != "_" and find_spec(f"{__name__}.{name}"):
        return import_module(f"{__name__}.{name}")
    else:
        raise AttributeError(f"module 'tallystick' has no attribute {name!r}")
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
