"""Records of the registry: PRINCIPAL, KEY and ACCOUNT. NAME has a file of its own.

PRINCIPAL and KEY hold a proof that the new key is possessed, made with `keys.prove_possession`;
it fills the place of the nonce. Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import bytes_at, id_at, or_none, u8_at, u16_at, u64_at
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
    """Registers a principal with its first OWNER key. Signed by an operator.

    Attributes:
        principal_type: OPERATOR takes an order; a NODE comes from the genesis only.
        key: The first key, which gets scope OWNER, that of an operator OPERATE.
        possession: Proof by `key` for `principal`.
        principal: The id that this record derives; of an operator, that of its key (section 4).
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
            f"principals of type {self.principal_type} stand in a genesis only",
        )

    def case(self, _signing_key: PublicKey, /) -> str:
        """See `Record.case`."""
        return "of type operator" if self.principal_type is PrincipalType.OPERATOR else ""

    def check_rules(self, version: int) -> None:
        """See `Record.check_rules`."""
        knows_operators = Rules.of(version).operators_agree
        is_known = knows_operators or self.principal_type is not PrincipalType.OPERATOR
        require(is_known, Code.BAD_FIELD, "operators stand in the genesis only")


@dataclass(frozen=True, slots=True)
class Key(Record):
    """Adds, revokes or rotates a key of the signer's principal.

    Attributes:
        operation: ADD a key, REVOKE one, or ROTATE: replace the signing key by `key`.
        key: The key that is added or revoked, or that takes over.
        principal: The signer's principal, or an operator's, by an order.
        scope: ADD only: what the key may do; not NODE.
        possession: ADD and ROTATE: proof by `key` for `principal`.
        until_ns: ADD: when the key expires, 0 for never. ROTATE: when the old key's overlap
            ends, 0 for at once.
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
    SAID: ClassVar[Said] = {"ADD": "added key", "REVOKE": "revoked key", "ROTATE": "replaced key"}
    SIGNERS: ClassVar[Signers] = {
        "ADD of other scopes": frozenset({Scope.OWNER}),
        "ADD by an order": frozenset({Scope.OPERATE}),
        "REVOKE of another key": frozenset({Scope.OWNER, Scope.OPERATE}),
        # Operators decide together about their own.
        "REVOKE of the signing key": frozenset(Scope) - {Scope.NODE, Scope.OPERATE},
        # READ and AUDIT keys manage nothing, and a thief makes no second RECOVERY key.
        "ROTATE": _ROTATE,
        "ROTATE in version 1": _ROTATE | {Scope.READ, Scope.AUDIT},
    }

    operation: KeyOperation
    key: PublicKey
    principal: PrincipalId
    scope: Scope | None = None
    possession: Signature = NO_POSSESSION
    until_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number

    def _check(self) -> None:
        if self.operation is KeyOperation.ADD:
            why = "ADD takes no scope of nodes"
            require(self.scope in ADDABLE_SCOPES, Code.BAD_FIELD, why)
        else:
            require(self.scope is None, Code.BAD_FIELD, "only ADD has a scope")
        if self.operation is KeyOperation.REVOKE:
            require(
                self.until_ns == 0 and self.possession == NO_POSSESSION,
                Code.RESERVED_NONZERO,
                "REVOKE has neither until_ns nor a proof of possession",
            )

    def case(self, signing_key: PublicKey, /) -> str:
        """See `Record.case`."""
        if self.operation is KeyOperation.ADD:
            of_operators = self.scope in OPERATORS_SCOPES
            return "ADD by an order" if of_operators else "ADD of other scopes"
        if self.operation is KeyOperation.REVOKE:
            is_own = self.key == signing_key
            return "REVOKE of the signing key" if is_own else "REVOKE of another key"
        return "ROTATE"

    def check_rules(self, version: int) -> None:
        """See `Record.check_rules`."""
        is_known = self.scope not in {Scope.OPERATE, Scope.REGISTER}
        is_known |= Rules.of(version).operators_agree
        require(is_known, Code.BAD_FIELD, "operators' keys stand in the genesis only")


@dataclass(frozen=True, slots=True)
class Account(Record):
    """Opens, freezes, unfreezes or closes an account of the signer's principal.

    Attributes:
        operation: The operation.
        unit: OPEN only: the unit of the new account, which gets the derived id.
        account: All but OPEN: the account.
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
            require(self.account == NO_ID, Code.RESERVED_NONZERO, "OPEN names no account")
        else:
            require(self.unit == NO_ID, Code.RESERVED_NONZERO, "only OPEN names a unit")
