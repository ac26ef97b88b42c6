"""Who may call what: one line for every RPC of every service, and the rules behind the lines.

Theory of operation
-------------------
Writes need no permission to be asked: an envelope's signature decides what it may do. Reads do. A
caller proves with a read token (format.md section 12) which key it holds; the node looks that
key up in the state it has applied, at the moment it reads, and gets a `Reader`: a principal and a
scope. Everything here follows from those and from state rows.

Which rows are for whom is declared beside the rows (`tallystick_ledger.state_rows.readers`), and
the kernel leaves out the others. Services read them through a `Sight`.

    scope of the key             accounts, holds, limits,    envelopes             state digest
                                 mandates, claims, disputes, history
    OWNER, SPEND, METER, READ    its principal's             its principal's       yes
    AUDIT                        all                         all                   yes
    OPERATE, NODE                -                           its principal's       yes
    others                       -                           -                     yes

OPERATE and AUDIT keys also list what operators signed and what AUDIT keys have read.

Published rate cards and names are an offer to all: any key reads them. A draft is its owner's.

SPEND and METER see balances, because whoever spends or bills within a request has to know what is
there. OPERATE and NODE see what they signed themselves; their principals own no accounts. An
operator who has to look makes an AUDIT key, so that the key which may register principals stays
where it is kept.

Two kinds of No, and what tells them apart is whether the No tells anything:

- what is decided by the key and the request alone is said aloud (`DeniedError`, with what to do);
- what depends on state is not: a foreign object answers byte for byte as one that does not exist.

An envelope asked for by id names its principal, so that No is of the first kind. It must be: the
other answers about an absent id are NOT_YET and NEVER, and NEVER means "pay again". Nobody who may
not see the envelope may be told that.

To add an RPC: a line in `RULES`, its handler through `authentication.Authenticator`, and
the table of docs/operations/security.md by `make layouts`. Without a line its handler cannot be built.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from tallystick_core import Kernel

from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import KeyRow, KeyStatus, Table
from tallystick_ledger.state_rows.readers import READERS
from tallystick_node.errors import DeniedError, UnauthenticatedError

_LEDGER: Final = "/tallystick.v1.Ledger/"
_PEER: Final = "/tallystick.v1.Peer/"
_HEALTH: Final = "/grpc.health.v1.Health/"
_REFLECTION: Final = "/grpc.reflection.v1alpha.ServerReflection/"


class Token(Enum):
    """Whether a call needs a read token."""

    NONE = auto()  # one that comes all the same is not looked at
    ON_DEMAND = auto()  # for some requests
    REQUIRED = auto()


@dataclass(frozen=True, slots=True)
class Rule:
    """What is said of one RPC.

    Attributes:
        who: Who may call it, as docs/operations/security.md says it.
        token: Whether a read token proves it.
    """

    who: str
    token: Token = Token.REQUIRED


_ANYBODY: Final = Rule("anybody", Token.NONE)
_PINNED_PEERS: Final = Rule(
    "the other nodes of the genesis, with the pinned certificate", Token.NONE
)

RULES: Final[dict[str, Rule]] = {
    _LEDGER + "Submit": Rule("anybody; the signatures inside decide", Token.NONE),
    _LEDGER + "SubmitStream": Rule("anybody; the signatures inside decide", Token.NONE),
    _LEDGER + "GetRows": Rule("any active key; what is for it"),
    _LEDGER + "GetAccounts": Rule("the account's owner; AUDIT"),
    _LEDGER + "GetHolds": Rule("the owner of either account; AUDIT"),
    _LEDGER + "GetChannels": Rule("the owner of either account; AUDIT"),
    _LEDGER + "GetLimits": Rule("keys of the principal; AUDIT; for zones any active key"),
    _LEDGER + "GetKeys": Rule("the principal asked about; AUDIT"),
    _LEDGER + "GetNetting": Rule("the unit's issuer; members, of what is theirs; AUDIT"),
    _LEDGER + "GetMandates": Rule("the principal asked about; AUDIT"),
    _LEDGER + "GetClaims": Rule("the principal asked about; AUDIT"),
    _LEDGER + "GetCards": Rule("any active key; drafts: their owner, AUDIT"),
    _LEDGER + "ListCards": Rule("any active key; drafts: their owner, AUDIT"),
    _LEDGER + "ListPrices": Rule("any active key; drafts: their owner, AUDIT"),
    _LEDGER + "GetNames": Rule("any active key"),
    _LEDGER + "ListNames": Rule("any active key"),
    _LEDGER + "GetDisputes": Rule("the principal asked about; AUDIT"),
    _LEDGER + "GetGrants": Rule("the principal asked about; AUDIT"),
    _LEDGER + "GetEnvelope": Rule("the signer's principal; AUDIT"),
    _LEDGER + "ListRecords": Rule("the account's owner; AUDIT"),
    _LEDGER + "Watch": Rule("the account's owner; AUDIT"),
    _LEDGER + "GetStatus": Rule("anybody; with the digest: any active key", Token.ON_DEMAND),
    _LEDGER + "GetCheckpoint": _ANYBODY,
    _LEDGER + "GetMembers": _ANYBODY,
    _LEDGER + "GetReceipt": Rule("the account's owner; AUDIT"),
    _LEDGER + "ListReads": Rule("OPERATE; AUDIT"),
    _LEDGER + "ListOperatorActs": Rule("OPERATE; AUDIT"),
    _LEDGER + "GetOrders": Rule("OPERATE; AUDIT"),
    _LEDGER + "OfferCertificates": Rule("anybody; orders and authorities decide", Token.NONE),
    _LEDGER + "NameLost": Rule("anybody; the signatures inside decide", Token.NONE),
    _LEDGER + "GetBlocks": Rule("AUDIT", Token.REQUIRED),
    _PEER + "Bulk": _PINNED_PEERS,
    _PEER + "Control": _PINNED_PEERS,
    _PEER + "Entry": _PINNED_PEERS,
    _PEER + "Vitals": _PINNED_PEERS,
    _PEER + "Recover": Rule(
        "nodes of the genesis that have lost their disks; operators' signatures decide", Token.NONE
    ),
    _HEALTH + "Check": _ANYBODY,
    _HEALTH + "List": _ANYBODY,
    _HEALTH + "Watch": _ANYBODY,
    _REFLECTION + "ServerReflectionInfo": _ANYBODY,
}
"""By the full name of the RPC as in the call's path."""

_OF_ACCOUNTS: Final = frozenset({Scope.OWNER, Scope.SPEND, Scope.METER, Scope.READ, Scope.AUDIT})
_OF_ENVELOPES: Final = _OF_ACCOUNTS | {Scope.NODE, Scope.OPERATE}

_NOBODY: Final = PrincipalId(bytes(16))


@dataclass(frozen=True, slots=True)
class Reader:
    """Who asks, as the state has it.

    Attributes:
        principal: Whose key it is, 16 bytes.
        scope: Of the key.
    """

    principal: PrincipalId
    scope: int

    @property
    def is_auditor(self) -> bool:
        """Whether it may see everything."""
        return self.scope == Scope.AUDIT


@dataclass(frozen=True, slots=True)
class Sight:
    """The rows of the state, as far as one reader may see them.

    Attributes:
        kernel: The state.
        reader: Who asks.
    """

    kernel: Kernel
    reader: Reader

    def rows(self, table: Table, keys: bytes, *, in_part: bool = False) -> bytes:
        """Returns a row for each key; all zero if there is none, or this reader may not see it.

        Args:
            table: Whose rows.
            keys: Back to back.
            in_part: Whether to include rows of which this reader may see some fields only.

        Raises:
            DeniedError: Keys of this scope read no such rows.
            ValueError: These are no keys of the table.
        """
        return self.kernel.rows(table, keys, self._whose(table), in_part=in_part)

    def page(
        self, table: Table, of: int, owner: bytes, after: bytes, limit: int
    ) -> tuple[bytes, bytes]:
        """Returns a page of a list, and the key after which the next page begins, if there is one.

        Args:
            table: Whose rows.
            of: Number of the table of the owner: the principal or unit that has the list.
            owner: Its id.
            after: Only rows after this key; empty for all.
            limit: How many rows at most.

        Raises:
            DeniedError: Keys of this scope read no such rows, or it is another principal's list.
            ValueError: There is no such list, or no such key in it.
        """
        whose = self._whose(table)
        if of == Table.PRINCIPAL:
            require_principal_reader(self.reader, owner)
        return self.kernel.page(table, of, owner, after, limit, whose, in_part=True)

    def has_account(self, account: bytes) -> bool:
        """Whether the reader may see an account and its history.

        A No has to be answered exactly as if there were no such account.

        Raises:
            DeniedError: Keys of this scope read no accounts.
        """
        return any(self.rows(Table.ACCOUNT, account))

    def _whose(self, table: Table) -> PrincipalId | None:
        """The kernel's `reader`: None sees everything, `_NOBODY` what every key may see."""
        readers = READERS.get(table)
        if readers is None:
            raise DeniedError(f"table {int(table)} of the state is not for reading")
        if self.reader.is_auditor:
            return None
        if readers.by_any_key or self.reader.scope in _OF_ACCOUNTS:
            return self.reader.principal
        if not readers.everybody:
            require_account_reader(self.reader)
        return _NOBODY


def reader_of(key: PublicKey, row: bytes | None, now_ns: int) -> Reader:
    """Looks at a key's row, for a caller who has proved to hold the key.

    Args:
        key: 32 bytes.
        row: Its row of state table 3, None where there is none.
        now_ns: The later of log time and the node's clock.

    Raises:
        UnauthenticatedError: The key is not registered, revoked, or its time is over.
    """
    if row is None:
        raise UnauthenticatedError(
            f"the key {key.hex()} is not registered, as far as this node has applied"
        )
    found = KeyRow.decode(row)
    if found.status is not KeyStatus.ACTIVE:
        raise UnauthenticatedError(f"the key {key.hex()} is revoked")
    if found.until_ns and found.until_ns <= now_ns:
        raise UnauthenticatedError(f"the time of the key {key.hex()} is over")
    return Reader(found.principal, found.scope)


def require_account_reader(reader: Reader) -> None:
    """Lets through who may see any accounts, holds or history at all.

    Raises:
        DeniedError: The key's scope reads none.
    """
    if reader.scope not in _OF_ACCOUNTS:
        raise DeniedError(
            f"a key of scope {_name(reader.scope)} reads no accounts: OWNER, SPEND, METER and READ "
            "keys read their principal's, an AUDIT key reads all"
        )


def require_principal_reader(reader: Reader, principal: bytes) -> None:
    """Lets through who may see what belongs to a principal: its accounts, keys, claims and so on.

    Args:
        reader: Who asks.
        principal: Whom the request names, 16 bytes.

    Raises:
        DeniedError: The key's scope reads none of that, or the principal is another's.
    """
    require_account_reader(reader)
    if not may_read_limits(reader, principal):
        raise DeniedError(
            "what a principal has, owes and is owed is for its own keys, and for AUDIT keys; "
            f"this key belongs to {reader.principal.hex()}"
        )


def require_envelope_reader(reader: Reader, principal: bytes | None) -> None:
    """Lets through who may ask for envelopes, and for those of `principal`.

    Args:
        reader: Who asks.
        principal: Whose envelope is asked for, where the request names it.

    Raises:
        DeniedError: The key's scope reads none, or the principal is another's.
    """
    if reader.scope not in _OF_ENVELOPES:
        raise DeniedError(f"a key of scope {_name(reader.scope)} reads no envelopes")
    if principal is not None and not may_read_envelope(reader, principal):
        raise DeniedError(
            "envelopes are for keys of the principal that signed them, and for AUDIT keys; "
            f"this key belongs to {reader.principal.hex()}"
        )


def require_overseer(reader: Reader) -> None:
    """Lets through who may see what auditors have read, and what operators did.

    Raises:
        DeniedError: The key's scope does not.
    """
    if reader.scope not in (Scope.OPERATE, Scope.AUDIT):
        raise DeniedError(
            f"a key of scope {_name(reader.scope)} does not see this: OPERATE and AUDIT keys do"
        )


def require_auditor(reader: Reader) -> None:
    """Lets through who may see the whole log.

    Raises:
        DeniedError: It is no AUDIT key.
    """
    if not reader.is_auditor:
        raise DeniedError(
            f"a key of scope {_name(reader.scope)} does not read the whole log: AUDIT keys do"
        )


def may_read_envelope(reader: Reader, principal: bytes | None) -> bool:
    """Whether a reader past `require_envelope_reader` may see this envelope.

    Args:
        reader: Who asks.
        principal: That of the key that signed it; None where that key is not registered.
    """
    return reader.is_auditor or principal == reader.principal


def may_read_limits(reader: Reader, principal: bytes) -> bool:
    """Whether a reader past `require_account_reader` may see what concerns a principal.

    A No has to be answered exactly as if there were nothing.
    """
    return reader.is_auditor or principal == reader.principal


def _name(scope: int) -> str:
    return Scope(scope).name if scope in set(Scope) else str(scope)
