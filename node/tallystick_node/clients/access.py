"""Authorization rules: which keys may call each RPC and read each row.

Anyone may submit a write: the envelope's signature determines what it may do. Reads require a read
token (format.md section 12), which proves possession of a key. The node looks the key up in its
applied state at the time of the read, and gets a `Reader`: a principal and a scope. Every decision
here follows from those two and from state rows.

Row visibility is declared next to the rows (`tallystick_ledger.state_rows.read_permissions`), and
the kernel filters by it. Services read rows through a `ReaderView`.

    scope of the key             accounts, holds, limits,    envelopes             state digest
                                 mandates, claims, disputes, history
    OWNER, SPEND, METER, READ    its principal's             its principal's       yes
    AUDIT                        all                         all                   yes
    OPERATE, NODE                -                           its principal's       yes
    others                       -                           -                     yes

OPERATE and AUDIT keys can also list operators' envelopes and the audit log. Any key can read
published rate cards and names. Only its owner and auditors can read a draft card.

SPEND and METER keys see balances because they need them to pay or bill within a request. OPERATE
and NODE keys see only their own envelopes, as their principals own no accounts. An operator who
needs to inspect data creates an AUDIT key, so the more powerful OPERATE key can stay in safe
storage.

A denial must not leak state, so there are two kinds:

- A denial that depends only on the key and the request is explicit (`DeniedError`, with advice).
- A denial that depends on state is silent: the response for another principal's object is byte for
  byte that for a nonexistent one.

A lookup of an envelope by id names its principal, so its denial is explicit. It has to be: the
responses for an absent id are NOT_YET and NEVER, and NEVER means that it is safe to pay again. A
caller who may not see the envelope must never get that response.

To add an RPC, add an entry to `RULES`, wrap its handler with `authentication.Authenticator`, and
run `make layouts` to update docs/operations/security.md. A handler cannot be built without an
entry.
"""

from dataclasses import dataclass
from enum import Enum, auto
from functools import lru_cache
from itertools import cycle
from typing import Final

from tallystick_core import Kernel

from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import AccountRow, KeyRow, KeyStatus, MandateRow, Table
from tallystick_ledger.state_rows.read_permissions import READERS
from tallystick_node.errors import DeniedError, UnauthenticatedError
from tallystick_node.limits import CACHED_READERS, MAX_READ_ROWS
from tallystick_proto.transport.denials import PRINCIPAL_KEY, REASON_KEY, Reason

_LEDGER: Final = "/tallystick.v1.Ledger/"
_IDEMPOTENCY: Final = "/tallystick.v1.Idempotency/"
_CHANGES: Final = "/tallystick.v1.Changes/"
_MONITORING: Final = "/tallystick.v1.Monitoring/"
_PEER: Final = "/tallystick.v1.Peer/"
_HEALTH: Final = "/grpc.health.v1.Health/"
_REFLECTION: Final = "/grpc.reflection.v1.ServerReflection/"
_ALPHA_REFLECTION: Final = "/grpc.reflection.v1alpha.ServerReflection/"


class TokenRequirement(Enum):
    """Whether an RPC requires a signed read token."""

    NONE = auto()  # a token, if sent, is ignored
    ON_DEMAND = auto()  # required for some requests only
    REQUIRED = auto()


@dataclass(frozen=True, slots=True)
class AccessRule:
    """The access rule for one RPC. `who` is the description in docs/operations/security.md."""

    who: str
    token: TokenRequirement = TokenRequirement.REQUIRED


_ANYBODY: Final = AccessRule("anybody", TokenRequirement.NONE)

RULES: Final[dict[str, AccessRule]] = {
    _LEDGER + "Submit": AccessRule(
        "anybody; authorized by the signatures in the request", TokenRequirement.NONE
    ),
    _LEDGER + "SubmitStream": AccessRule(
        "anybody; authorized by the signatures in the request", TokenRequirement.NONE
    ),
    _LEDGER + "GetRows": AccessRule("any active key; only rows visible to that key"),
    _LEDGER + "GetAccounts": AccessRule("the account's owner; AUDIT"),
    _LEDGER + "GetHolds": AccessRule("the owner of either account; AUDIT"),
    _LEDGER + "GetChannels": AccessRule("the owner of either account; AUDIT"),
    _LEDGER + "GetLimits": AccessRule("keys of the principal; AUDIT; for zones any active key"),
    _LEDGER + "GetKeys": AccessRule("the requested principal; AUDIT"),
    _LEDGER + "GetNetting": AccessRule("the unit's issuer; members, for their own data; AUDIT"),
    _LEDGER + "GetMandates": AccessRule("the requested principal; AUDIT"),
    _LEDGER + "GetClaims": AccessRule("the requested principal; AUDIT"),
    _LEDGER + "GetCards": AccessRule("any active key; drafts: their owner, AUDIT"),
    _LEDGER + "ListCards": AccessRule("any active key; drafts: their owner, AUDIT"),
    _LEDGER + "ListPrices": AccessRule("any active key; drafts: their owner, AUDIT"),
    _LEDGER + "GetNames": AccessRule("any active key"),
    _LEDGER + "ListNames": AccessRule("any active key"),
    _LEDGER + "GetDisputes": AccessRule("the requested principal; AUDIT"),
    _LEDGER + "GetGrants": AccessRule("the requested principal; AUDIT"),
    _LEDGER + "GetEnvelope": AccessRule("the signer's principal; AUDIT"),
    _LEDGER + "ListRecords": AccessRule("the account's owner; AUDIT; a payee, for its mandate"),
    _LEDGER + "GetStatus": AccessRule(
        "anybody; with the digest: any active key", TokenRequirement.ON_DEMAND
    ),
    _LEDGER + "GetCheckpoint": _ANYBODY,
    _LEDGER + "GetMembers": _ANYBODY,
    _LEDGER + "GetReceipt": AccessRule("the account's owner; AUDIT"),
    _LEDGER + "GetLabels": AccessRule("the account's owner; AUDIT"),
    _LEDGER + "ListReads": AccessRule("OPERATE; AUDIT"),
    _LEDGER + "ListOperatorActs": AccessRule("OPERATE; AUDIT"),
    _LEDGER + "GetOrders": AccessRule("OPERATE; AUDIT"),
    _LEDGER + "OfferCertificates": AccessRule(
        "anybody; validated against approved proposals and CAs", TokenRequirement.NONE
    ),
    _LEDGER + "NameLost": AccessRule(
        "anybody; authorized by the signatures in the request", TokenRequirement.NONE
    ),
    _LEDGER + "GetBlocks": AccessRule("AUDIT", TokenRequirement.REQUIRED),
    _LEDGER + "GetEpochSignature": AccessRule("AUDIT", TokenRequirement.REQUIRED),
    _IDEMPOTENCY + "FindRecords": AccessRule("the signer's principal; AUDIT"),
    _CHANGES + "GetPosition": AccessRule("any active key"),
    _CHANGES + "ListChanges": AccessRule("each account's owner; AUDIT"),
    _CHANGES + "WatchChanges": AccessRule("each account's owner; AUDIT"),
    _MONITORING + "GetHealth": AccessRule(
        "anybody; with details: OPERATE, AUDIT, NODE", TokenRequirement.ON_DEMAND
    ),
    _MONITORING + "ReportBackup": AccessRule("AUDIT"),
    _MONITORING + "GetQuotas": AccessRule("the requested principal; AUDIT"),
    _PEER + "Entry": AccessRule(
        "the other members, with their pinned certificates", TokenRequirement.NONE
    ),
    _PEER + "Recover": AccessRule(
        "members that have lost their disks; authorized by operators' signatures",
        TokenRequirement.NONE,
    ),
    _HEALTH + "Check": _ANYBODY,
    _HEALTH + "List": _ANYBODY,
    _HEALTH + "Watch": _ANYBODY,
    _REFLECTION + "ServerReflectionInfo": _ANYBODY,
    _ALPHA_REFLECTION + "ServerReflectionInfo": _ANYBODY,
}
"""The access rule for every RPC, keyed by full method name."""

_OF_ACCOUNTS: Final = frozenset({Scope.OWNER, Scope.SPEND, Scope.METER, Scope.READ, Scope.AUDIT})
_OF_ENVELOPES: Final = _OF_ACCOUNTS | {Scope.NODE, Scope.OPERATE}

# Keyed by the row's bytes, so a revocation takes effect at once.
_decode_key: Final = lru_cache(CACHED_READERS)(KeyRow.decode)

_NOBODY: Final = PrincipalId(bytes(16))


@dataclass(frozen=True, slots=True)
class Reader:
    principal: PrincipalId
    scope: int

    @property
    def is_auditor(self) -> bool:
        return self.scope == Scope.AUDIT


@dataclass(frozen=True, slots=True)
class ReaderView:
    """A view of the state, filtered to the rows that one reader may see."""

    kernel: Kernel
    reader: Reader

    def rows(self, table: Table, keys: bytes, *, in_part: bool = False) -> bytes:
        """Returns the rows for the concatenated `keys`, with missing or hidden rows zeroed.

        `in_part` includes rows that the reader may see only some fields of.

        Raises:
            DeniedError: The key's scope does not allow reading this table.
            ValueError: `keys` is not valid for this table.
        """
        return self.kernel.rows(table, keys, self._principal_filter(table), in_part=in_part)

    def page(
        self, table: Table, of: int, owner: bytes, after: bytes, limit: int
    ) -> tuple[bytes, bytes]:
        """Returns a page of visible rows and the cursor for the next page.

        `owner` is the id of a principal, unit or account, and `of` its table number. `after` is the
        key to start after, or empty for the first page.

        Raises:
            DeniedError: The key's scope does not allow this, or another principal owns the list.
            ValueError: There is no such list, or `after` is not in it.
        """
        whose = self._principal_filter(table)
        if of == Table.PRINCIPAL:
            require_principal_reader(self.reader, owner)
        if table is Table.MANDATE and of == Table.ACCOUNT:
            return self._mandates_of_account(owner, after, limit, whose)
        return self.kernel.page(table, of, owner, after, limit, whose, in_part=True)

    def _mandates_of_account(
        self, account: bytes, after: bytes, limit: int, whose: PrincipalId | None
    ) -> tuple[bytes, bytes]:
        """Returns a page of the visible mandates that an account pays, and the next cursor.

        The kernel lists mandates by principal. `whose` is the reader's principal, or None if it
        sees all. A visible mandate is in the lists of both the account's owner and the reader.
        Pages of the two lists are read in turn, with one cursor, until either ends. So the shorter
        list bounds the work, and the returned cursor is never a mandate that the reader cannot see.
        """
        if len(account) != ID_BYTES:
            raise ValueError("invalid account id: expected 16 bytes")
        owner = self.kernel.rows(Table.ACCOUNT, account)[AccountRow.LAYOUT.slice_of("owner")]
        payer, visible, cursor = MandateRow.LAYOUT.slice_of("payer_account"), list[bytes](), after
        for party in [owner] if whose is None or whose == owner else cycle([owner, whose]):
            rows, cursor = self.kernel.page(
                Table.MANDATE, Table.PRINCIPAL, party, cursor, MAX_READ_ROWS
            )
            ids = b"".join(x[:ID_BYTES] for x in MandateRow.split(rows) if x[payer] == account)
            # The page is unfiltered. `self.rows` zeroes the hidden rows, and `any` drops those.
            visible += filter(any, MandateRow.split(self.rows(Table.MANDATE, ids)))
            if not cursor:
                break
        if len(visible) > limit:
            cursor = visible[limit - 1][:ID_BYTES]
        return b"".join(visible[:limit]), cursor

    def has_account(self, account: bytes) -> bool:
        """Returns whether the account exists and is visible to the reader.

        On False, respond exactly as if the account did not exist.

        Raises:
            DeniedError: The key's scope does not allow reading accounts.
        """
        return any(self.rows(Table.ACCOUNT, account))

    def _principal_filter(self, table: Table) -> PrincipalId | None:
        """Returns the principal to filter `table` by, or None for unrestricted access.

        `_NOBODY` selects the rows that every key may see.
        """
        readers = READERS.get(table)
        if readers is None:
            raise DeniedError(f"state table {int(table)} is not readable")
        if self.reader.is_auditor:
            return None
        if readers.by_any_key or self.reader.scope in _OF_ACCOUNTS:
            return self.reader.principal
        if not readers.everybody:
            require_account_reader(self.reader)
        return _NOBODY


def look_up_reader(key: PublicKey, row: bytes | None, now_ns: int) -> Reader:
    """Returns the principal and scope of a registered key that is active and not expired.

    Args:
        key: The public key, which the caller has already proved to hold.
        row: The key's row in state table 3, or None if there is none.
        now_ns: The later of log time and the node's clock.

    Raises:
        UnauthenticatedError: The key is unregistered, revoked or expired.
    """
    if row is None:
        raise UnauthenticatedError(
            f"the key {key.hex()} is not registered in this node's applied state"
        )
    found = _decode_key(row)
    if found.status is not KeyStatus.ACTIVE:
        raise UnauthenticatedError(f"the key {key.hex()} is revoked")
    if found.until_ns and found.until_ns <= now_ns:
        raise UnauthenticatedError(f"the key {key.hex()} has expired")
    return Reader(found.principal, found.scope)


def require_account_reader(reader: Reader) -> None:
    if reader.scope not in _OF_ACCOUNTS:
        raise DeniedError(
            f"a key of scope {_name(reader.scope)} cannot read accounts: use an OWNER, SPEND, "
            "METER or READ key of the account's principal, or an AUDIT key"
        )


def require_principal_reader(reader: Reader, principal: bytes) -> None:
    require_account_reader(reader)
    if not may_read_limits(reader, principal):
        raise _other_principal(
            reader, "only a principal's own keys and AUDIT keys can read its data"
        )


def require_envelope_reader(reader: Reader, principal: bytes | None) -> None:
    """Raises DeniedError unless the reader may read the envelopes of `principal`.

    If `principal` is None, only the key's scope is checked.
    """
    if reader.scope not in _OF_ENVELOPES:
        raise DeniedError(f"a key of scope {_name(reader.scope)} cannot read envelopes")
    if principal is not None and not may_read_envelope(reader, principal):
        raise _other_principal(
            reader, "only the signing principal's keys and AUDIT keys can read an envelope"
        )


def _other_principal(reader: Reader, rule: str) -> DeniedError:
    # Commands of 0.12.0 parse "this key belongs to ID" instead of the metadata.
    own = reader.principal.hex()
    metadata = (REASON_KEY, Reason.OTHER_PRINCIPAL.value), (PRINCIPAL_KEY, own)
    return DeniedError(f"{rule}; this key belongs to {own}", metadata)


def require_quota_reader(reader: Reader, principal: bytes) -> None:
    """Operators have quotas too, although their keys cannot read accounts."""
    if reader.scope not in _OF_ENVELOPES or principal != reader.principal:
        require_principal_reader(reader, principal)


def require_operator_or_auditor(reader: Reader) -> None:
    if reader.scope not in (Scope.OPERATE, Scope.AUDIT):
        raise DeniedError(
            f"a key of scope {_name(reader.scope)} cannot make this call: use an OPERATE or AUDIT "
            "key"
        )


def require_health_reader(reader: Reader) -> None:
    """Also allows NODE keys, because a shop keeps its OPERATE key offline."""
    if reader.scope != Scope.NODE:
        require_operator_or_auditor(reader)


def require_auditor(reader: Reader) -> None:
    if not reader.is_auditor:
        raise DeniedError(
            f"a key of scope {_name(reader.scope)} cannot read the whole log: use an AUDIT key"
        )


def may_read_envelope(reader: Reader, principal: bytes | None) -> bool:
    """Returns whether the reader may see an envelope signed by `principal`.

    Call `require_envelope_reader` first. `principal` is None if the signer is unknown.
    """
    return reader.is_auditor or principal == reader.principal


def may_read_limits(reader: Reader, principal: bytes) -> bool:
    """Returns whether the reader may see the limits and other data of `principal`.

    Call `require_account_reader` first. On False, respond exactly as if there were no data.
    """
    return reader.is_auditor or principal == reader.principal


def _name(scope: int) -> str:
    return Scope(scope).name if scope in set(Scope) else str(scope)
