"""Builds the records about keys, accounts, holds and limits for `authority_table.py`."""

from collections.abc import Callable

from tests.differential.authority_world import Parties
from tests.differential.book import SECOND_NS
from tests.differential.builders import raw, raw_quotes, raw_recovery

from tallystick_ledger.ids import LedgerId, PublicKey, joined_operator_principal
from tallystick_ledger.records import PrincipalType, Scope
from tallystick_ledger.records.kinds import OPERATORS_SCOPES


def adds(scope: Scope) -> Callable[[Parties], bytes]:
    """Builds a KEY that adds a key for the payer or the operator."""

    def make(w: Parties) -> bytes:
        owner = w.book.operator if scope in OPERATORS_SCOPES else w.payer
        return raw.key(raw.ADD, w.book.fresh_key(), owner.principal, scope=scope)

    return make


def operator(w: Parties) -> bytes:
    """Adds an operator that leaves immediately, since there may be at most 16."""
    book = w.book
    key = book.fresh_key()
    principal = joined_operator_principal(LedgerId(book.genesis.ledger_id), PublicKey(key))
    return raw.principal(principal, key, PrincipalType.OPERATOR)


def renewal(world, owner, scope) -> bytes:
    until_ns = world.book.now_ns + 10**15
    key = world.book.add_key(owner, scope, until_ns)
    return raw.key(raw.RENEW, key, owner.principal, until_ns=until_ns + 1)


def recover(w: Parties) -> bytes:
    """Uses a fresh key, because the veto that clears the way for the next recovery revokes it."""
    w.end_recovery()
    w.signer.use_new_key()
    return raw_recovery.recover(w.book.fresh_key(), w.payer.principal)


def account(operation: int) -> Callable[[Parties], bytes]:
    """Builds an ACCOUNT for another of the payer's accounts, in the state the operation needs."""

    def make(w: Parties) -> bytes:
        account = w.book.account(w.payer)
        if operation == raw.UNFREEZE:
            w.book.ok(w.payer.key, raw.account(raw.FREEZE, account_id=account))
        return raw.account(operation, account_id=account)

    return make


def reserve(w: Parties) -> bytes:
    until_ns = w.book.now_ns + 60 * SECOND_NS
    return raw.reserve(w.payer.account, w.payee.account, 1, until_ns)


def reserve_quoted(w: Parties) -> bytes:
    quote, content = w.quote()
    return raw_quotes.quoted(reserve(w), raw.terms(quote, w.names().model), content)


def limit(target: int, window: int) -> Callable[[Parties], bytes]:
    """Builds a LIMIT that these tests never reach."""

    def make(w: Parties) -> bytes:
        first = w.payer.principal if target == raw.OF_PRINCIPAL else w.payer.account
        second = w.payee.account if target == raw.OF_PAYEE else bytes(16)
        return raw.limit(target, window, first + second, w.book.usd, 10**9)

    return make


def channel(w: Parties) -> bytes:
    return raw.channel(
        w.payer.account, w.payee.account, 1, w.channel_key.public_key, 10 * SECOND_NS
    )
