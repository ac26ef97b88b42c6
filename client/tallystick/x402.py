"""Payments by the protocol x402: an agent pays for a call at a gateway where it has no account.

    from tallystick import Client, X402Scheme
    from x402 import x402Client
    from x402.http.clients.httpx import x402HttpxClient

    wallet = x402Client().register("tally:*", X402Scheme(Client.from_profile(), "agent.usd"))
    http = x402HttpxClient(wallet)              # pays whenever an answer says 402

A gateway answers an unpaid call with an `X402Offer`. The agent signs a RESERVE of that much, and
sends it along with the same call. The gateway submits it, serves, and captures what was used. So it
holds no key of the agent, and the ledger returns the rest.

| x402 | Tallystick |
|---|---|
| scheme | `upto`: pays what was used, and at most the amount |
| network | `tally:` and the first 32 digits of the ledger's id |
| asset, payTo | ids of the unit and of the gateway's account |
| amount | the most that the call can cost, in the unit's smallest step |
| maxTimeoutSeconds | how long the hold lives |
| extra | `card`, its id, or `quote`, whole in base64; ids of the model and of permitted tiers |
| payload | `envelope` in base64, and `principal`: whose key signed it |

A quote is for one principal. Who wants one names itself where others send an API key
(`X402Scheme.api_key`).

Nothing of the package `x402` is needed here: it takes any object with these methods.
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
_NETWORK_DIGITS: Final = 32  # CAIP-2 allows no more
_LONGEST_HOLD_S: Final = 3_600  # a gateway that has gone away pins no money for longer
_NS_PER_S: Final = 1_000_000_000
# A RESERVE with a full quote takes 4 kB, and clients repeat the offer beside it.
_MAX_HEADER_CHARACTERS: Final = 16 << 10
_ANY_LIFETIME_NS: Final = 2**64  # the ledger checks it


def _network(ledger_id: LedgerId) -> str:
    return f"tally:{ledger_id.hex()[:_NETWORK_DIGITS]}"


def _written(content: Mapping[str, object]) -> str:
    """Returns the value of an x402 header."""
    return b64encode(json.dumps(content).encode()).decode()


class Requirements(Protocol):
    """An offer as the package `x402` has read it."""

    @property
    def network(self) -> str: ...  # noqa: D102 - see the table above
    @property
    def asset(self) -> str: ...  # noqa: D102
    @property
    def amount(self) -> str: ...  # noqa: D102
    @property
    def pay_to(self) -> str: ...  # noqa: D102
    @property
    def max_timeout_seconds(self) -> int: ...  # noqa: D102
    @property
    def extra(self) -> dict[str, Any]: ...  # noqa: D102


@dataclass(frozen=True, slots=True)
class X402Offer:
    """What a gateway wants for a call.

    Attributes:
        unit: In which it is paid.
        account: The gateway's own account.
        maximum: The most that the call can cost, in the unit's smallest step.
        life_s: How long the hold has to live.
        terms: The card or quote, model and tiers that price it, with overrun CAP.
        quote: The quote that they name, if one does.
    """

    unit: UnitId
    account: AccountId
    maximum: int
    life_s: int
    terms: CardTerms
    quote: Quote | None = None

    def requirements(self, ledger_id: LedgerId) -> dict[str, object]:
        """Returns the offer as x402 has it in `accepts`."""
        by: dict[str, object] = {"card": self.terms.card.hex()}
        if self.quote is not None:
            by = {"quote": b64encode(self.quote.encode()).decode()}
        return {
            "scheme": _SCHEME,
            "network": _network(ledger_id),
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
        """Returns the value of PAYMENT-REQUIRED, which each answer 402 must have."""
        resource = {"url": path}
        return _written(
            {"x402Version": 2, "error": error, "resource": resource, "accepts": accepts}
        )


@dataclass(frozen=True, slots=True)
class X402Payment:
    """A RESERVE that an agent has signed.

    Attributes:
        envelope: Its envelope, the bytes to submit.
        ledger_id: The ledger that it is for.
        principal: Whose key signed it, as the agent says. A lie gives the id of another hold, or of
            none: compare the time at which that was made with the receipt's.
        hold: The id of the hold that it makes, derived from envelope and principal.
        reserve: The record.
        valid_until_ns: When it can no longer be submitted.
        signer: The public key that signed it.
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
        """Reads the value of PAYMENT-SIGNATURE, and checks the signature.

        Raises:
            InvalidArgument: The header is malformed, or the payment is for another ledger.
        """
        try:
            if len(header) > _MAX_HEADER_CHARACTERS:
                raise ValueError(f"it is longer than {_MAX_HEADER_CHARACTERS:,} characters")
            payload = json.loads(b64decode(header, validate=True))["payload"]
            data = b64decode(payload["envelope"], validate=True)
            principal = PrincipalId(bytes.fromhex(payload["principal"]))
            # Anybody can send this, so its shape is checked before any signature.
            head, *others = Envelope.parse(data).heads()
            if others or head.kind != Reserve.KIND:
                raise ValueError("it must contain exactly one RESERVE")
            envelope = check_envelope(data, ledger_id=ledger_id, max_lifetime_ns=_ANY_LIFETIME_NS)
            record = decode(bytes(head.data))
        except (LedgerError, LookupError, RecursionError, TypeError, ValueError) as error:
            raise InvalidArgument(f"Invalid x402 payment for this ledger: {error}.") from error
        if not isinstance(record, Reserve) or len(principal) != ID_BYTES:
            raise InvalidArgument("A payment is a RESERVE with its signer's principal.")
        said = envelope.header
        hold = HoldId(object_id(ledger_id, principal, said.envelope_id, head.index))
        return cls(data, ledger_id, principal, hold, record, said.valid_until_ns, said.signer)

    @property
    def response(self) -> str:
        """The value of PAYMENT-RESPONSE, once the hold is made."""
        return self.settlement(None)

    def settlement(self, amount: int | None) -> str:
        """Returns PAYMENT-RESPONSE with the charged amount in minor units, if that is known."""
        fields = {
            "success": True,
            "transaction": self.hold.hex(),
            "network": _network(self.ledger_id),
            "payer": self.reserve.payer_account.hex(),
        }
        return _written(fields if amount is None else fields | {"amount": str(amount)})


class X402Scheme:
    """Lets the package `x402` pay from an account: `x402Client().register("tally:*", scheme)`.

    That package refuses offers above one dollar by default, which is 1 of the account's unit here.
    """

    scheme: ClassVar[str] = _SCHEME

    def __init__(
        self, client: ClientCore, account: AccountId | str, *, signer: Signer | None = None
    ) -> None:
        """Sends nothing, now or later: gateways submit what it signs.

        Args:
            client: A `Client` or `AsyncClient`, with the ledger's id and the address book.
            account: Pays; the address book must have it, with its unit.
            signer: A SPEND key of its owner, best with a limit; None for the client's signer.

        Raises:
            InvalidArgument: The address book does not know the account or its unit.
        """
        ids = client._connection.ids  # noqa: SLF001 - it reads names as the client does
        self._client = client
        self._signer = signer
        self._account = ids.account(account)
        entries = ids.book.accounts.values()
        unit = next((entry.unit for entry in entries if entry.id == self._account), "")
        if not unit:
            raise InvalidArgument(
                f"The address book has no account {self._account.hex()}, so its unit is not known."
            )
        symbol, decimals = ids.decimals(unit)
        self._unit = ids.unit(unit)
        self._asset = {"symbol": symbol, "decimals": decimals}

    @property
    def api_key(self) -> str:
        """What to send as an API key. It names who pays, so that a gateway can sign it a quote."""
        return f"x402-{(self._signer or self._client.signer).principal.hex()}"

    def find_default_asset(self, asset: str, network: str) -> dict[str, Any] | None:
        """Returns what the limits of `x402` need to know of the account's unit; None for others."""
        is_own = network == _network(self._client.ledger_id) and asset == self._unit.hex()
        return dict(self._asset) if is_own else None

    def create_payment_payload(self, requirements: Requirements) -> dict[str, Any]:
        """Signs a RESERVE for an offer.

        Raises:
            InvalidArgument: The offer is for another ledger or unit, or cannot be read.
        """
        if self.find_default_asset(requirements.asset, requirements.network) is None:
            raise InvalidArgument("The offer is for another ledger, or in another unit.")
        draft = self._client.draft(self._signer)
        life_s = min(requirements.max_timeout_seconds, _LONGEST_HOLD_S)
        said = requirements.extra
        try:
            names = NameId(bytes.fromhex(said["model"])), tuple(map(_name, said["tiers"]))
            payee = bytes.fromhex(requirements.pay_to)
            quote = Quote.decode(b64decode(said["quote"])) if "quote" in said else None
            card = bytes.fromhex(said["card"]) if quote is None else NO_ID
            maximum = int(requirements.amount)
        except (LookupError, TypeError, ValueError) as error:
            raise InvalidArgument(f"The offer cannot be read: {error!r}.") from error
        priced_by = QuoteId(NO_ID) if quote is None else quote.id
        terms = build(CardTerms, CardId(card), *names, overrun=Overrun.CAP, quote=priced_by)
        until_ns = TimestampNs(id_time_ns(draft.envelope_id) + life_s * _NS_PER_S)
        signed = None if quote is None else quote.signed
        accounts = self._account, AccountId(payee)
        draft.add(build(Reserve, *accounts, maximum, until_ns, terms=terms, quote=signed))
        envelope = b64encode(draft.seal().envelope).decode()
        return {"envelope": envelope, "principal": draft.signer.principal.hex()}


def _name(digits: str) -> NameId:
    return NameId(bytes.fromhex(digits))
