"""The base class of all errors, and the errors that are not answers of the ledger."""

from typing import ClassVar, Final

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import EnvelopeId, PrincipalId, TimestampNs

# The class for each code of format.md section 11.
BY_CODE: Final[dict[Code, type["TallystickError"]]] = {}


class TallystickError(Exception):
    """The base class of all errors that the SDK raises.

    Attributes:
        code: A constant word, such as `INSUFFICIENT_FUNDS` or `OUTCOME_UNKNOWN`.
        message: What happened, in a sentence that you can show to customers.
        details: The same for operators of the program, with ids, addresses and amounts.
        advice: What to do next, in a sentence.
        retryable: Whether the same call may succeed later.
        codes: The codes of format.md section 11 that raise this class.
    """

    codes: ClassVar[tuple[Code, ...]] = ()
    code: str = "ERROR"
    retryable: bool = False
    default_advice: str = "See the message."
    summary: ClassVar[str] = ""  # the message, if customers should not see `details`

    def __init__(self, message: str, *, advice: str = "") -> None:
        if message.endswith("?."):  # a reason ends with a question: "did you mean …?"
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
        """Copies all attributes without the constructor, whose arguments differ between classes."""
        return TallystickError.__new__, (type(self), *self.args), vars(self)

    def __str__(self) -> str:
        """Code, details and advice in one line."""
        return f"{self.code}: {self.details} {self.advice}".strip()


class ConfigurationError(TallystickError):
    """A profile, key file or certificate is missing or wrong; nothing was sent."""

    code = "CONFIGURATION"
    default_advice = "Correct it and try again."


class InvalidArgument(TallystickError, ValueError):  # noqa: N818 - says what happened
    """An argument is not valid; nothing was built or sent."""

    code = "INVALID_ARGUMENT"
    default_advice = "Correct the argument."


class InvalidVoucher(InvalidArgument):
    """The channel's key did not sign this voucher, as the SDK found without asking the ledger."""

    code = Code.BAD_VOUCHER.name
    default_advice = Code.BAD_VOUCHER.advice


class HoldExhausted(TallystickError):  # noqa: N818 - says what happened
    """The hold does not cover the usage, and could not be extended; `__cause__` says why.

    Attributes:
        pinned: How much the hold covers and will be charged, in the unit's smallest step.
    """

    code = "HOLD_EXHAUSTED"
    default_advice = "End the stream; the usage until then is charged."

    def __init__(self, pinned: int, written: str = "") -> None:
        super().__init__(f"The hold covers no more than {written or pinned}.")
        self.pinned = pinned


class InvalidQuote(InvalidArgument):
    """The key in the quote did not sign it, as the SDK found without asking the ledger."""

    code = Code.BAD_QUOTE.name
    default_advice = Code.BAD_QUOTE.advice


class ConnectionFailed(TallystickError):  # noqa: N818 - says what happened
    """No node was reached before the deadline; nothing was ordered or read."""

    code = "CONNECTION_FAILED"
    summary = "Payments are not available at the moment."
    retryable = True
    default_advice = (
        "Check the endpoints and the CA, and that a majority of the nodes runs. If all nodes that "
        "the profile names have left the ledger: tallystick members take FILE."
    )


class AccessDenied(TallystickError):  # noqa: N818 - says what happened
    """The caller is not authenticated, or not allowed to do this."""

    code = "ACCESS_DENIED"
    summary = "This is not allowed."
    default_advice = "Use a key of the principal that owns this, or an AUDIT key."


class ProtocolError(TallystickError):
    """A node's answer breaks the protocol, or the node did not understand the request."""

    code = "PROTOCOL"
    summary = "Payments are not available at the moment."
    default_advice = "Check that the versions of client and node are compatible."


class LedgerForked(TallystickError):  # noqa: N818 - says what happened
    """Two checkpoints of one ledger contradict each other: there are two different logs.

    Attributes:
        notes: Both signed texts. Together they prove the contradiction to anybody.
    """

    code = "LEDGER_FORKED"
    default_advice = "Keep both notes as evidence. Do not rely on this ledger until this is clear."

    def __init__(
        self,
        one: str,
        other: str,
        message: str = "Two signed checkpoints of this ledger contradict each other.",
    ) -> None:
        super().__init__(message)
        self.notes = (one, other)


class LedgerRestored(LedgerForked):
    """The operators have let the ledger go on from a back-up, without what came after it.

    Attributes:
        notes: The earlier checkpoint and the new one.
        last_sequence: Sequence number of the last record that is left of that time.
        lost: How many envelopes of the earlier checkpoint are gone.
        decisions: What the operators have signed: a text to keep, for `tallystick verify`.
    """

    code = "LEDGER_RESTORED"
    default_advice = "Send again what is missing. Receipts show what it was."

    def __init__(
        self, one: str, other: str, *, last_sequence: int, lost: int, decisions: str
    ) -> None:
        super().__init__(
            one,
            other,
            "The operators have restored this ledger from a back-up. Of what the earlier "
            f"checkpoint covers, all after record {last_sequence:,} is gone: {lost:,} envelopes.",
        )
        self.last_sequence = last_sequence
        self.lost = lost
        self.decisions = decisions


class OutcomeUnknown(TallystickError):  # noqa: N818 - says what happened
    """The envelope was sent; it may have been ordered, may still be, or never will be.

    Do not send its records in another envelope until `client.resolve(error)` has returned NEVER. If
    only one node has refused it, the error also has the class of the refusal, such as `Overloaded`.

    Attributes:
        envelope_id: 16 bytes, as in the header.
        principal: Principal of the signing key; `resolve` needs both.
        valid_until_ns: When it expires, in log time: it cannot be ordered afterwards.
        envelope: The bytes; it is always safe to send them again.
    """

    code = "OUTCOME_UNKNOWN"
    summary = "Whether this was paid is not certain yet."
    retryable = True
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
