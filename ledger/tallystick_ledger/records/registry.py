"""Records that register principals, manage keys and manage accounts.

PRINCIPAL and KEY hold a proof of possession for the new key, from `keys.prove_possession`, in place
of the nonce. NAME has its own module. Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import bytes_at, id_at, or_none, u8_at, u16_at, u64_at
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    PrincipalId,
    PublicKey,
    Signature,
    TimestampNs,
    UnitId,
)
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import (
    ADDABLE_SCOPES,
    OPERATORS_SCOPES,
    REGISTRABLE_TYPES,
    AccountOperation,
    Booking,
    KeyOperation,
    Kind,
    PrincipalType,
    Said,
    Scope,
    Signers,
    signed_by,
)
from tallystick_ledger.rules import Rules

NO_POSSESSION: Final = Signature(bytes(limits.SIGNATURE_BYTES))
_ROTATE: Final = frozenset({Scope.OWNER, Scope.SPEND, Scope.METER, Scope.PRICE, Scope.CHANNEL})


@dataclass(frozen=True, slots=True)
class Principal(Record):
    """Registers a principal with its first key. Signed by an operator.

    Attributes:
        principal_type: The principal's type. OPERATOR requires a proposal; NODE is not allowed.
        key: The first key. Its scope is OWNER, or OPERATE for an operator.
        possession: The proof of possession of `key` for `principal`.
        principal: The id derived from this record, or from the key for an operator (section 4).
    """

    KIND = Kind.PRINCIPAL
    LAYOUT = Head(
        principal_type=u16_at(6, PrincipalType),
        key=bytes_at(8, 32),
        possession=bytes_at(40, 64),
        principal=id_at(104),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "registered principal"}
    SIGNERS: ClassVar[Signers] = {
        "": frozenset({Scope.OPERATE, Scope.REGISTER}),
        "of type operator": frozenset({Scope.OPERATE}),
    }

    principal_type: PrincipalType
    key: PublicKey
    possession: Signature
    principal: PrincipalId

    def _check(self) -> None:
        require(
            self.principal_type in REGISTRABLE_TYPES,
            Code.BAD_FIELD,
            f"principals of type {self.principal_type} cannot be registered with a PRINCIPAL "
            "record",
        )

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies, which depends on whether the new
        principal is an operator.
        """
        return "of type operator" if self.principal_type is PrincipalType.OPERATOR else ""

    def check_rules(self, version: int) -> None:
        """Rejects the OPERATOR type under rules versions that do not support it."""
        knows_operators = Rules.of(version).operators_agree
        is_known = knows_operators or self.principal_type is not PrincipalType.OPERATOR
        require(
            is_known,
            Code.BAD_FIELD,
            "under this rules version, operators can only be defined in the genesis",
        )


@dataclass(frozen=True, slots=True)
class Key(Record):
    """Adds, revokes, rotates or renews a key of a principal.

    Attributes:
        operation: ADD a key, REVOKE one, ROTATE to replace the signing key with `key`, or, since
            rules version 5, RENEW to postpone a key's expiry.
        key: The key to add, revoke or renew, or the replacement key.
        principal: The signer's principal, or an operator's in a proposal.
        scope: ADD only: the new key's scope, which cannot be NODE.
        possession: ADD and ROTATE only: the proof of possession of `key` for `principal`.
        until_ns: ADD: the key's expiry, or 0 for none. ROTATE: the old key's expiry, or 0 to expire
            it immediately. RENEW: the key's new expiry.
    """

    KIND = Kind.KEY
    LAYOUT = Head(
        operation=u8_at(6, KeyOperation),
        scope=or_none(u8_at(7, Scope)),
        key=bytes_at(8, 32),
        possession=bytes_at(40, 64),
        principal=id_at(104),
        until_ns=u64_at(120),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {
        "ADD": "added key",
        "REVOKE": "revoked key",
        "ROTATE": "replaced key",
        "RENEW": "extended key",
    }
    SIGNERS: ClassVar[Signers] = {
        "ADD of other scopes": frozenset({Scope.OWNER}),
        "ADD by an order": frozenset({Scope.OPERATE}),
        "REVOKE of another key": frozenset({Scope.OWNER, Scope.OPERATE}),
        # Operator keys can only be revoked by a quorum of operators.
        "REVOKE of the signing key": frozenset(Scope) - {Scope.NODE, Scope.OPERATE},
        # READ and AUDIT keys are read-only, and a stolen RECOVERY key must not create another.
        "ROTATE": _ROTATE,
        "ROTATE in version 1": _ROTATE | {Scope.READ, Scope.AUDIT},
        "RENEW": frozenset({Scope.OWNER, Scope.OPERATE}),
    }

    operation: KeyOperation
    key: PublicKey
    principal: PrincipalId
    scope: Scope | None = None
    possession: Signature = NO_POSSESSION
    until_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number

    def _check(self) -> None:
        if self.operation is KeyOperation.ADD:
            why = "adding a key requires a scope, which must not be NODE"
            require(self.scope in ADDABLE_SCOPES, Code.BAD_FIELD, why)
        else:
            require(
                self.scope is None, Code.BAD_FIELD, "only the ADD operation can specify a key scope"
            )
        if self.operation is KeyOperation.REVOKE:
            require(
                self.until_ns == 0 and self.possession == NO_POSSESSION,
                Code.RESERVED_NONZERO,
                "REVOKE must not specify until_ns or a proof of possession",
            )

    def case(self, signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies to this operation, scope and signing
        key.
        """
        if self.operation is KeyOperation.ADD:
            of_operators = self.scope in OPERATORS_SCOPES
            return "ADD by an order" if of_operators else "ADD of other scopes"
        if self.operation is KeyOperation.REVOKE:
            is_own = self.key == signing_key
            return "REVOKE of the signing key" if is_own else "REVOKE of another key"
        return self.operation.name

    def check_rules(self, version: int) -> None:
        """Rejects RENEW and the OPERATE and REGISTER scopes under rules versions without them."""
        if self.operation is KeyOperation.RENEW:
            why = "this rules version cannot postpone a key's expiry"
            require(Rules.of(version).keys_are_renewed, Code.BAD_FIELD, why)
            why = "RENEW must not have a proof of possession"
            require(self.possession == NO_POSSESSION, Code.RESERVED_NONZERO, why)
        is_known = self.scope not in {Scope.OPERATE, Scope.REGISTER}
        is_known |= Rules.of(version).operators_agree
        require(
            is_known,
            Code.BAD_FIELD,
            "under this rules version, operator keys can only be defined in the genesis",
        )


@dataclass(frozen=True, slots=True)
class Account(Record):
    """Opens, freezes, unfreezes or closes an account of the signer's principal.

    Attributes:
        operation: The operation to perform.
        unit: OPEN only: the unit of the new account, whose id is derived from this record.
        account: All other operations: the account's id.
    """

    KIND = Kind.ACCOUNT
    LAYOUT = Head(operation=u16_at(6, AccountOperation), unit=id_at(8), account=id_at(24))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {
        "OPEN": "opened account",
        "FREEZE": "froze account",
        "UNFREEZE": "unfroze account",
        "CLOSE": "closed account",
    }
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("account",)
    HISTORY_TAG = 1

    operation: AccountOperation
    unit: UnitId = UnitId(NO_ID)  # noqa: RUF009 - immutable bytes
    account: AccountId = AccountId(NO_ID)  # noqa: RUF009 - immutable bytes

    def _check(self) -> None:
        if self.operation is AccountOperation.OPEN:
            require(
                self.account == NO_ID,
                Code.RESERVED_NONZERO,
                "opening an account must not specify an account id",
            )
        else:
            require(
                self.unit == NO_ID,
                Code.RESERVED_NONZERO,
                "only the OPEN operation can specify a unit",
            )
