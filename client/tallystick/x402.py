"""The x402 protocol, which lets an AI agent pay a gateway without signing up.

    from tallystick import Client, X402Scheme
    from x402 import x402Client
    from x402.http.clients.httpx import x402HttpxClient

    wallet = x402Client().register("tally:*", X402Scheme(Client.from_profile(), "agent.usd"))
    http = x402HttpxClient(wallet)              # pays on every 402 response

A gateway responds to an unpaid request with an `X402Offer`. The agent signs a RESERVE for that
amount and repeats the request with it. The gateway submits it, serves the request, and captures the
actual cost, and the ledger returns the rest. The gateway never holds the agent's key.

| x402 | Tallystick |
|---|---|
| scheme | `upto`: pays for actual usage, up to the amount |
| network | `tally:` and the first 32 hex digits of the ledger ID |
| asset, payTo | the IDs of the unit and of the gateway's account |
| amount | the request's maximum cost, in minor units |
| maxTimeoutSeconds | the hold's lifetime |
| extra | `card` (an ID) or `quote` (base64), and the IDs of the model and the allowed tiers |
| payload | `envelope` in base64, and the signer's `principal` |

A quote is for one principal, so an agent that wants one identifies itself by sending
`X402Scheme.api_key` as its API key.

This module does not depend on the `x402` package, which accepts any object with these methods.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final, Protocol, Self

from tallystick.base.client_base import ClientCore
from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.off_ledger.quotes import Quote
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.encoding.validation import check_envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
    NO_ID,
    NS_PER_S,
    AccountId,
    CardId,
    HoldId,
    LedgerId,
    NameId,
    PrincipalId,
    QuoteId,
    TimestampNs,
    UnitId,
    id_time_ns,
    object_id,
)
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import CardTerms, Overrun, Reserve, decode

_SCHEME: Final = "upto"
_NETWORK_DIGITS: Final = 32  # the maximum that CAIP-2 allows
_LONGEST_HOLD_S: Final = 3_600  # limits how long an unresponsive gateway can tie up funds
# A RESERVE with a full quote is 4 kB, and clients also echo the offer.
_MAX_HEADER_CHARACTERS: Final = 16 << 10
_ANY_LIFETIME_NS: Final = 2**64  # the ledger checks it


def _network_id(ledger_id: LedgerId) -> str:
    return f"tally:{ledger_id.hex()[:_NETWORK_DIGITS]}"


def _encode_header(content: Mapping[str, object]) -> str:
    """Encodes an object as base64 JSON, for an x402 header."""
    return b64encode(json.dumps(content).encode()).decode()


class Requirements(Protocol):
    """The fields of an x402 `PaymentRequirements` object that Tallystick's payment scheme reads."""

    @property
    def network(self) -> str: ...
    @property
    def asset(self) -> str: ...
    @property
    def amount(self) -> str: ...
    @property
    def pay_to(self) -> str: ...
    @property
    def max_timeout_seconds(self) -> int: ...
    @property
    def extra(self) -> dict[str, Any]: ...


@dataclass(frozen=True, slots=True)
class X402Offer:
    """A server's payment terms for one request, offered in an HTTP 402 response.

    Attributes:
        unit: The unit of the payment.
        account: The gateway's account.
        maximum: The request's maximum cost, in minor units.
        life_s: The required lifetime of the hold.
        terms: The rate card or quote, model and tiers, with overrun CAP.
        quote: The quote that `terms` refers to, if any.
    """

    unit: UnitId
    account: AccountId
    maximum: int
    life_s: int
    terms: CardTerms
    quote: Quote | None = None

    def requirements(self, ledger_id: LedgerId) -> dict[str, object]:
        """Returns the offer as an x402 `PaymentRequirements` object."""
        by: dict[str, object] = {"card": self.terms.card.hex()}
        if self.quote is not None:
            by = {"quote": b64encode(self.quote.encode()).decode()}
        return {
            "scheme": _SCHEME,
            "network": _network_id(ledger_id),
            "asset": self.unit.hex(),
            "amount": str(self.maximum),
            "payTo": self.account.hex(),
            "maxTimeoutSeconds": self.life_s,
            "extra": by
            | {
                "model": self.terms.model.hex(),
                "tiers": [tier.hex() for tier in self.terms.tiers],
            },
        }

    @staticmethod
    def header(error: str, path: str, accepts: list[dict[str, object]]) -> str:
        """Returns the value of the PAYMENT-REQUIRED header for a 402 response."""
        resource = {"url": path}
        return _encode_header(
            {"x402Version": 2, "error": error, "resource": resource, "accepts": accepts}
        )


@dataclass(frozen=True, slots=True)
class X402Payment:
    """An x402 payment: a signed envelope that places a hold.

    Attributes:
        envelope: The envelope's bytes, ready to submit.
        ledger_id: The ledger that the envelope is for.
        principal: The signer's principal, as claimed by the payer. A false claim makes `hold`
            wrong, so compare the hold's creation time with the receipt's.
        hold: The hold's ID, derived from the envelope and the principal.
        reserve: The RESERVE record.
        valid_until_ns: When the envelope expires.
        signer: The public key that signed the envelope.
    """

    envelope: bytes
    ledger_id: LedgerId
    principal: PrincipalId
    hold: HoldId
    reserve: Reserve
    valid_until_ns: TimestampNs
    signer: bytes = b""

    @classmethod
    def read(cls, header: str, ledger_id: LedgerId) -> Self:
        """Parses a PAYMENT-SIGNATURE header and verifies the envelope's signature.

        Raises:
            InvalidArgument: The header is malformed, or the payment is for another ledger.
        """
        try:
            if len(header) > _MAX_HEADER_CHARACTERS:
                raise ValueError(
                    f"the payment header is longer than {_MAX_HEADER_CHARACTERS:,} characters"
                )
            payload = json.loads(b64decode(header, validate=True))["payload"]
            data = b64decode(payload["envelope"], validate=True)
            principal = PrincipalId(bytes.fromhex(payload["principal"]))
            # This input is untrusted, so check its shape before verifying any signature.
            head, *others = Envelope.parse(data).heads()
            if others or head.kind != Reserve.KIND:
                raise ValueError("the payment must contain exactly one RESERVE record")
            envelope = check_envelope(data, ledger_id=ledger_id, max_lifetime_ns=_ANY_LIFETIME_NS)
            record = decode(bytes(head.data))
        except (LedgerError, LookupError, RecursionError, TypeError, ValueError) as error:
            raise InvalidArgument(f"Invalid x402 payment for this ledger: {error}.") from error
        if not isinstance(record, Reserve) or len(principal) != ID_BYTES:
            raise InvalidArgument(
                "Invalid x402 payment: expected a RESERVE record and the 16-byte principal ID of "
                "its signer."
            )
        said = envelope.header
        hold = HoldId(object_id(ledger_id, principal, said.envelope_id, head.index))
        return cls(data, ledger_id, principal, hold, record, said.valid_until_ns, said.signer)

    @property
    def response(self) -> str:
        """The value of the PAYMENT-RESPONSE header, without a settled amount."""
        return self.settlement(None)

    def settlement(self, amount: int | None) -> str:
        """Returns the PAYMENT-RESPONSE header, with the amount in minor units if known."""
        fields = {
            "success": True,
            "transaction": self.hold.hex(),
            "network": _network_id(self.ledger_id),
            "payer": self.reserve.payer_account.hex(),
        }
        return _encode_header(fields if amount is None else fields | {"amount": str(amount)})


class X402Scheme:
    """A payment scheme that lets an x402 client pay from a Tallystick account.

    Register it with `x402Client().register("tally:*", scheme)`. By default, `x402` rejects offers
    above one dollar, which here means one whole unit of the account's currency.
    """

    scheme: ClassVar[str] = _SCHEME

    def __init__(
        self, client: ClientCore, account: AccountId | str, *, signer: Signer | None = None
    ) -> None:
        """Creates a scheme that pays from `account`.

        The scheme only signs. Gateways submit the envelopes.

        Args:
            client: A `Client` or `AsyncClient`, for the ledger ID and the address book.
            account: The account to debit. It and its unit must be in the address book.
            signer: A SPEND key of the account's owner, ideally with a spending limit. Defaults to
                the client's signer.

        Raises:
            InvalidArgument: The account or its unit is not in the address book.
        """
        ids = client._connection.ids  # noqa: SLF001 - it reads names as the client does
        self._client = client
        self._signer = signer
        self._account = ids.account(account)
        entries = ids.book.accounts.values()
        unit = next((entry.unit for entry in entries if entry.id == self._account), "")
        if not unit:
            raise InvalidArgument(
                f"Account {self._account.hex()} is not in the address book, so its unit is unknown."
            )
        symbol, decimals = ids.decimals(unit)
        self._unit = ids.unit(unit)
        self._asset = {"symbol": symbol, "decimals": decimals}

    @property
    def api_key(self) -> str:
        """The API key to send to a gateway. It identifies the payer, so that the gateway can issue
        a quote.
        """
        return f"x402-{(self._signer or self._client.signer).principal.hex()}"

    def find_default_asset(self, asset: str, network: str) -> dict[str, Any] | None:
        """Returns the symbol and decimals of the account's unit, or None for other assets."""
        is_own = network == _network_id(self._client.ledger_id) and asset == self._unit.hex()
        return dict(self._asset) if is_own else None

    def create_payment_payload(self, requirements: Requirements) -> dict[str, Any]:
        """Signs an envelope with a hold that meets a server's x402 payment requirements. Nothing is
        sent.

        Raises:
            InvalidArgument: The offer is malformed, or is for another ledger or unit.
        """
        if self.find_default_asset(requirements.asset, requirements.network) is None:
            raise InvalidArgument("The offer is for another ledger, or in another unit.")
        draft = self._client.draft(self._signer)
        life_s = min(requirements.max_timeout_seconds, _LONGEST_HOLD_S)
        said = requirements.extra
        try:
            names = NameId(bytes.fromhex(said["model"])), tuple(map(_parse_name_id, said["tiers"]))
            payee = bytes.fromhex(requirements.pay_to)
            quote = Quote.decode(b64decode(said["quote"])) if "quote" in said else None
            card = bytes.fromhex(said["card"]) if quote is None else NO_ID
            maximum = int(requirements.amount)
        except (LookupError, TypeError, ValueError) as error:
            raise InvalidArgument(f"Invalid x402 offer: {error!r}.") from error
        priced_by = QuoteId(NO_ID) if quote is None else quote.id
        terms = build(CardTerms, CardId(card), *names, overrun=Overrun.CAP, quote=priced_by)
        until_ns = TimestampNs(id_time_ns(draft.envelope_id) + life_s * NS_PER_S)
        signed = None if quote is None else quote.signed
        accounts = self._account, AccountId(payee)
        draft.add(build(Reserve, *accounts, maximum, until_ns, terms=terms, quote=signed))
        envelope = b64encode(draft.seal().envelope).decode()
        return {"envelope": envelope, "principal": draft.signer.principal.hex()}


def _parse_name_id(digits: str) -> NameId:
    return NameId(bytes.fromhex(digits))
