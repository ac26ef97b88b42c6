"""Tests the read access rules and authentication directly, without a node."""

import asyncio
from contextlib import nullcontext, suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from grpc.aio import AbortError

from tallystick_ledger.ids import PrincipalId, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.records import Scope
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.signing.read_token import METADATA_KEY, sign
from tallystick_ledger.state_rows.registry import KeyRow, KeyStatus
from tallystick_node.clients import access
from tallystick_node.clients.access import Reader
from tallystick_node.clients.authentication import Authenticator, Caller
from tallystick_node.errors import DeniedError, HistoryLostError, UnauthenticatedError
from tallystick_proto.v1.ledger_pb2 import GetKeysRequest

KEY = PublicKey(b"\x11" * 32)
ALICE, BOB = (PrincipalId(bytes([each]) * 16) for each in (1, 2))
SEE_ACCOUNTS = {Scope.OWNER, Scope.SPEND, Scope.METER, Scope.READ, Scope.AUDIT}
SEE_ENVELOPES = SEE_ACCOUNTS | {Scope.OPERATE, Scope.NODE}


def key_row(
    scope: Scope = Scope.READ, *, revoked: bool = False, until_ns: int = 0, owner: bytes = ALICE
) -> bytes:
    return KeyRow(
        KEY,
        PrincipalId(owner),
        scope,
        KeyStatus.REVOKED if revoked else KeyStatus.ACTIVE,
        SequenceNumber(5),
        TimestampNs(until_ns),
        SequenceNumber(9 if revoked else 0),
    ).encode()


@pytest.mark.parametrize("scope", list(Scope))
def test_reader_has_principal_and_scope_of_key_row(scope: Scope) -> None:
    assert access.look_up_reader(KEY, key_row(scope), 10) == Reader(ALICE, scope)


def test_unknown_revoked_or_expired_key_is_unauthenticated() -> None:
    with pytest.raises(UnauthenticatedError, match="not registered"):
        access.look_up_reader(KEY, None, 10)
    with pytest.raises(UnauthenticatedError, match="revoked"):
        access.look_up_reader(KEY, key_row(revoked=True), 10)
    with pytest.raises(UnauthenticatedError, match=r"the key .* has expired"):
        access.look_up_reader(KEY, key_row(until_ns=10), 10)
    assert access.look_up_reader(KEY, key_row(until_ns=11), 10).principal == ALICE


@pytest.mark.parametrize("scope", list(Scope))
def test_scope_without_account_access_is_denied(scope: Scope) -> None:
    reader = Reader(ALICE, scope)
    if scope in SEE_ACCOUNTS:
        access.require_account_reader(reader)
    else:
        with pytest.raises(DeniedError, match=f"scope {scope.name} cannot read accounts"):
            access.require_account_reader(reader)


@pytest.mark.parametrize("scope", list(Scope))
def test_envelope_lookup_requires_matching_principal_and_scope(scope: Scope) -> None:
    reader = Reader(ALICE, scope)
    if scope not in SEE_ENVELOPES:
        with pytest.raises(DeniedError, match=f"scope {scope.name} cannot read envelopes"):
            access.require_envelope_reader(reader, ALICE)
        return
    access.require_envelope_reader(reader, ALICE)
    access.require_envelope_reader(reader, None)
    if scope is Scope.AUDIT:
        access.require_envelope_reader(reader, BOB)
    else:
        with pytest.raises(DeniedError, match=f"this key belongs to {ALICE.hex()}") as denied:
            access.require_envelope_reader(reader, BOB)
        codes = {"tallystick-reason": "other_principal", "tallystick-principal": ALICE.hex()}
        assert dict(denied.value.metadata) == codes


def test_error_shows_unknown_scope_as_number() -> None:
    with pytest.raises(DeniedError, match="scope 77 "):
        access.require_account_reader(Reader(ALICE, 77))


def test_only_auditors_read_envelope_without_principal() -> None:
    assert not access.may_read_envelope(Reader(ALICE, Scope.OWNER), None)
    assert access.may_read_envelope(Reader(ALICE, Scope.AUDIT), None)


@pytest.mark.parametrize(("log_ns", "clock_ns"), [(10, 9), (9, 10)])
def test_a_key_expires_by_the_later_of_log_time_and_the_clock(log_ns: int, clock_ns: int) -> None:
    kernel = SimpleNamespace(row=lambda *_: key_row(until_ns=10))
    clocks = {"log_time_ns": lambda: log_ns, "clock_ns": lambda: clock_ns}
    with pytest.raises(UnauthenticatedError):
        Authenticator(ledger_id=bytes(32), kernel=kernel, **clocks).reader(KEY)


@pytest.mark.parametrize(
    "later_row", [key_row(revoked=True), key_row(until_ns=10)], ids=["revoked", "expired"]
)
def test_an_open_call_loses_its_access_with_its_key(later_row: bytes) -> None:
    rows, clocks = [key_row()], {"log_time_ns": int, "clock_ns": lambda: 10}
    kernel = SimpleNamespace(row=lambda *_: rows[-1])
    node = Authenticator(ledger_id=bytes(32), kernel=kernel, **clocks)
    caller = Caller(node, "/a.B/C", b"", context=None, _key=KEY)
    assert caller.reader() == Reader(ALICE, Scope.READ)
    rows.append(later_row)
    with pytest.raises(UnauthenticatedError):
        caller.reader()


@pytest.mark.parametrize(
    ("expiry_s", "is_valid"), [(99, False), (165, True), (166, False), (1_101, True)]
)
def test_a_token_fits_the_clock_before_or_after_an_ignored_jump(expiry_s, is_valid) -> None:
    clocks = {"clock_ns": lambda: 100 * 10**9, "clock_jump_ns": lambda: 1_000 * 10**9}
    node = Authenticator(ledger_id=bytes(32), kernel=None, log_time_ns=int, **clocks)
    token = sign(SigningKey(KEY), bytes(32), "/a.B/C", b"", expiry_s * 10**9).encode()
    with nullcontext() if is_valid else pytest.raises(UnauthenticatedError):
        node.verify(token, "/a.B/C", b"")


@pytest.mark.parametrize("scope", list(Scope))
@pytest.mark.parametrize("principal", [ALICE, BOB], ids=["own", "other"])
def test_lists_and_quotas_need_the_principal_and_a_scope(scope: Scope, principal: bytes) -> None:
    for require, scopes in (
        (access.require_principal_reader, SEE_ACCOUNTS),
        (access.require_quota_reader, SEE_ENVELOPES),
    ):
        is_allowed = scope in scopes if principal == ALICE else scope is Scope.AUDIT
        with nullcontext() if is_allowed else pytest.raises(DeniedError):
            require(Reader(ALICE, scope), principal)


@pytest.mark.parametrize(
    ("scope", "error", "status", "logged", "alarms"),
    [
        (Scope.READ, None, None, 0, 0),
        (Scope.AUDIT, None, None, 1, 0),
        (None, None, "UNAUTHENTICATED", 0, 0),
        (Scope.AUDIT, DeniedError("no"), "PERMISSION_DENIED", 1, 0),
        (Scope.READ, HistoryLostError("secret"), "UNAVAILABLE", 0, 0),
        (Scope.READ, OSError("secret"), "UNAVAILABLE", 0, 1),
        (Scope.READ, AbortError(), None, 0, 0),
        (Scope.READ, asyncio.CancelledError(), None, 0, 0),
    ],
)
async def test_authentication_audit_logging_and_errors_of_a_call(
    scope, error, status, logged, alarms
):
    """Without a scope, the call has no token."""
    method, audit_log, alarm = "/tallystick.v1.Ledger/GetKeys", Mock(), Mock()
    node = Authenticator(
        ledger_id=bytes(32),
        kernel=SimpleNamespace(row=lambda *_: key_row(scope)),
        log_time_ns=int,
        clock_ns=int,
        witness=audit_log,
        on_failure=alarm,
    )
    token = METADATA_KEY, sign(SigningKey(KEY), bytes(32), method, b"", 10**9).encode()
    abort = AsyncMock(side_effect=AbortError)
    context = SimpleNamespace(invocation_metadata=lambda: [token] if scope else [], abort=abort)
    handler = node.unary(method, GetKeysRequest, AsyncMock(side_effect=error))
    with suppress(AbortError, asyncio.CancelledError):
        await handler.unary_unary(b"", context)
    assert (abort.call_args and abort.call_args.args[0].name) == status
    assert "secret" not in str(abort.call_args)
    assert (audit_log.log_call.call_count, alarm.call_count) == (logged, alarms)


def test_an_auditor_that_is_revoked_during_its_call_is_still_logged() -> None:
    node = Mock(
        reader=Mock(side_effect=[Reader(ALICE, Scope.AUDIT), UnauthenticatedError("revoked")])
    )
    caller = Caller(node, "", b"", None, KEY)
    caller.reader()
    assert caller.auditor() == KEY
