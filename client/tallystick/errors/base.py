"""The base exception, and the errors that do not come from the ledger's result codes."""

from typing import ClassVar, Final

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import EnvelopeId, PrincipalId, TimestampNs

# The class for each code of format.md section 11.
BY_CODE: Final[dict[Code, type["TallystickError"]]] = {}


class TallystickError(Exception):
    """The base class of all SDK errors.

    Attributes:
        code: A stable error code, such as `INSUFFICIENT_FUNDS` or `OUTCOME_UNKNOWN`.
        message: A description that is safe to show to customers.
        details: A description for your own logs, with IDs, addresses and amounts.
        advice: A suggested next step.
        retryable: Whether the same call may succeed later, and repeating it cannot pay twice.
        codes: The result codes (format.md section 11) that map to this class.
    """

    codes: ClassVar[tuple[Code, ...]] = ()
    code: str = "ERROR"
    retryable: bool = False
    default_advice: str = "See the message."
    summary: ClassVar[str] = ""  # replaces `details` in the customer-facing message

    def __init__(self, message: str, *, advice: str = "") -> None:
        if message.endswith("?."):  # the reason ended with "did you mean …?"
            message = message[:-1]
        super().__init__(message)
        self.message, self.details = self.summary or message, message
        self.advice = advice or self.default_advice

    def __init_subclass__(cls, codes: str = "", **more: object) -> None:
        super().__init_subclass__(**more)
        cls.codes = tuple(Code[name] for name in codes.split())
        for code in cls.codes:
            BY_CODE.setdefault(code, cls)

    def __reduce__(self) -> tuple[object, ...]:
        """Supports pickling and copying regardless of a subclass's constructor."""
        return TallystickError.__new__, (type(self), *self.args), vars(self)

    def __str__(self) -> str:
        """Returns the code, the details and the advice."""
        return f"{self.code}: {self.details} {self.advice}".strip()


class ConfigurationError(TallystickError):
    """A profile, key file or certificate is missing or invalid. Nothing was sent."""

    code = "CONFIGURATION"
    default_advice = "Correct it and try again."


class InvalidArgument(TallystickError, ValueError):  # noqa: N818 - a public name
    """An argument is invalid. Nothing was sent to the ledger."""

    code = "INVALID_ARGUMENT"
    default_advice = "Correct the argument."


class InvalidVoucher(InvalidArgument):
    """The voucher failed local verification: it is not signed by the channel's key."""

    code = Code.BAD_VOUCHER.name
    default_advice = Code.BAD_VOUCHER.advice


class LookupFailed(TallystickError, LookupError):  # noqa: N818 - a public name
    """An object that the call needs does not exist, or the key may not read it."""

    code = "NOT_FOUND"
    summary = "This was not found."
    default_advice = "Check the name or ID, and that the key is allowed to read it."


class HoldExhausted(TallystickError):  # noqa: N818 - a public name
    """The observed usage exceeds the hold, and the hold could not be increased.

    `__cause__` gives the reason.

    Attributes:
        pinned: The amount that will be captured, in minor units. It can be less than the hold.
    """

    code = "HOLD_EXHAUSTED"
    default_advice = "End the stream. Usage up to this point will be charged."

    def __init__(self, pinned: int, written: str = "") -> None:
        super().__init__(f"The hold covers no more than {written or pinned}.")
        self.pinned = pinned


class HoldNotAccepted(TallystickError):  # noqa: N818 - a public name
    """`holds.accept` refused a caller's hold. Do not serve the call. It costs nothing.

    Attributes:
        reason: `not_found` (also for other accounts), `mandate`, `used`, `terms`, `amount` or
            `expiry`.
    """

    code = "HOLD_NOT_ACCEPTED"
    default_advice = "The payer must present an unused hold that matches the offer."
    _MESSAGES: ClassVar[dict[str, str]] = {
        "not_found": "No hold with this ID pays from the caller's account to the provider's.",
        "mandate": "The hold was placed under a mandate, and not by the caller.",
        "used": "The hold has already been used.",
        "terms": "The hold's terms differ from the offer.",
        "amount": "The hold is too small for this call.",
        "expiry": "The hold expires too soon for this call.",
    }

    def __init__(self, reason: str, needed: str = "") -> None:
        super().__init__(f"{self._MESSAGES.get(reason, reason)} {needed}".rstrip())
        self.reason = reason


class InvalidQuote(InvalidArgument):
    """Local verification found that the quote's signature is invalid."""

    code = Code.BAD_QUOTE.name
    default_advice = Code.BAD_QUOTE.advice


class ConnectionFailed(TallystickError):  # noqa: N818 - a public name
    """No node was reachable before the deadline. This request had no effect."""

    code = "CONNECTION_FAILED"
    summary = "Payments are not available at the moment."
    retryable = True
    default_advice = (
        "Check the endpoints and the CA, and that a majority of the nodes are running. If every "
        "node in the profile has left the ledger, run: tallystick members take FILE."
    )


class ArchiveUnavailable(ConnectionFailed):
    """A read or correction needs log that the nodes have deleted, and their archive is down.

    It is not `retryable` if the operators have declared that log lost.
    """

    summary = "Older records are not available at the moment."
    default_advice = "Read a more recent period, or ask the operators to check the nodes' archive."


class AccessDenied(TallystickError):  # noqa: N818 - a public name
    """The caller is not authenticated, or not authorized to make this request.

    Attributes:
        is_token_invalid: Whether the node refused the read token itself, usually because the clocks
            differ. The key may be fine.
        key_principal: The key's own principal, if the request has named another. Otherwise None.
    """

    code = "ACCESS_DENIED"
    is_token_invalid: bool = False
    key_principal: PrincipalId | None = None
    summary = "This is not allowed."
    default_advice = "Use a key of the owning principal, or an AUDIT key."


class ProtocolError(TallystickError):
    """A node rejected the request as malformed, or sent an invalid response."""

    code = "PROTOCOL"
    summary = "Payments are not available at the moment."
    default_advice = "Check that the versions of client and node are compatible."


class LedgerForked(TallystickError):  # noqa: N818 - a public name
    """Two signed checkpoints of the ledger contradict each other.

    Attributes:
        notes: The two signed checkpoints. Together they prove the fork to any third party.
    """

    code = "LEDGER_FORKED"
    default_advice = (
        "Keep both checkpoints as evidence. Do not rely on this ledger until the fork is resolved."
    )

    def __init__(
        self,
        one: str,
        other: str,
        message: str = "Two signed checkpoints of this ledger contradict each other.",
    ) -> None:
        super().__init__(message)
        self.notes = (one, other)


class LedgerRestored(LedgerForked):
    """The operators restored the ledger from a backup, and later records were lost.

    Attributes:
        notes: The earlier checkpoint and the new one.
        last_sequence: The sequence number of the last record that survived the restore.
        lost: The number of envelopes in the earlier checkpoint that were lost.
        decisions: The operators' signed restore decisions. Keep them for `tallystick verify`.
        cursor: If a read from a cursor or a watch raised the error, the cursor just after
            `last_sequence`. `notes` are then empty, and `lost` is 0.
    """

    code = "LEDGER_RESTORED"
    default_advice = "Use your receipts to identify the lost records, and resubmit them."

    def __init__(
        self,
        one: str,
        other: str,
        *,
        last_sequence: int,
        lost: int,
        decisions: str,
        cursor: str = "",
    ) -> None:
        loss = (
            f"Everything after record {last_sequence:,} was lost, and those numbers are used again."
            if cursor
            else f"Everything in the earlier checkpoint after record {last_sequence:,} was lost: "
            f"{lost:,} envelopes."
        )
        super().__init__(one, other, f"The operators restored this ledger from a backup. {loss}")
        if cursor:
            self.advice = "Undo what you stored of the later records, and resume after that record."
        self.cursor = cursor
        self.last_sequence = last_sequence
        self.lost = lost
        self.decisions = decisions


class OutcomeUnknown(TallystickError):  # noqa: N818 - a public name
    """An envelope was sent, but it is not known whether it was committed.

    Do not resend its records in a new envelope until `client.resolve(error)` returns NEVER. If only
    one node rejected the envelope, the error is also an instance of that rejection's class, such as
    `Overloaded`.

    `retryable` is true only if each record has an idempotency key, or is a capture, a release or a
    voucher, which cannot pay twice.

    Attributes:
        envelope_id: The envelope's 16-byte ID. Empty if the error covers several envelopes.
        principal: The signing key's principal, which `resolve` needs along with the ID.
        valid_until_ns: The log time after which the envelope can no longer be committed.
        envelope: The envelope's bytes, which are always safe to resubmit.
        record_indexes: The call's own records in an envelope that it shares with others, or
            None. `resolve(error)` reports only on these records, but `envelope` and `envelope_id`
            cover the other callers' records too.
    """

    record_indexes: range | None = None
    code = "OUTCOME_UNKNOWN"
    summary = "The outcome of this payment is not known yet."
    default_advice = "Call resolve() with this error; do not pay again before it returns NEVER."

    def __init__(
        self,
        envelope: bytes,
        envelope_id: EnvelopeId,
        principal: PrincipalId,
        valid_until_ns: TimestampNs,
        cause: str = "",
    ) -> None:
        because = f" ({cause})" if cause else ""
        super().__init__(f"The outcome of envelope {envelope_id.hex()} is not known{because}.")
        self.envelope = envelope
        self.envelope_id = envelope_id
        self.principal = principal
        self.valid_until_ns = valid_until_ns
