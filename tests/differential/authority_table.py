"""The authorisation table: who may sign each record kind and operation.

To add a record kind, add a `Row` to `ROWS`. `test_authority.py` then tries every signer on both
implementations, and fails for a kind without a row. A row has:

- `name`: the kind and operation, as named in semantics.md;
- `kind`: the kind's number;
- `make`: builds a record that is valid except possibly for its signer. It gets the world
  (`w.payer`, `w.payee`, `w.issuer`, `w.signer`, and the `Book` in `w.book`). It must create what
  the record needs (a hold, a payment) on every call, since an authorised signer consumes it;
- `scopes`: the scopes that may sign. All others get SCOPE_DENIED, whoever owns the key;
- `answers`: the result code for a key with one of these scopes, by party. "else" covers parties not
  listed. The parties are the payer (owner of the debit side), the payee (owner of the credit side),
  the unit's issuer, a stranger (with an account in the unit), and the operator and node of the
  genesis;
- `exceptions`: combinations of party and scope that get a different code.

A new scope needs no changes: every principal gets a key with it, and no row allows it.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from tests.differential import authority_issuers as issuers
from tests.differential import authority_metering as made
from tests.differential import authority_records as records
from tests.differential.authority_world import Parties
from tests.differential.book import SECOND_NS
from tests.differential.builders import raw, raw_grants, raw_proposals, raw_recovery

from tallystick_ledger.codes import Code
from tallystick_ledger.records import Kind, Scope
from tallystick_ledger.records.kinds import OPERATORS_SCOPES

PAYER, PAYEE, ISSUER, STRANGER = "payer", "payee", "issuer", "stranger"
PARTIES: Final = (PAYER, PAYEE, ISSUER, STRANGER)
OPERATOR, NODE, ELSE = "operator", "node", "else"

OWNER, SPEND, METER, OPERATE = Scope.OWNER, Scope.SPEND, Scope.METER, Scope.OPERATE
PRICE: Final = Scope.PRICE
NOT_SYSTEM: Final = frozenset(Scope) - {Scope.NODE, Scope.OPERATE}
EVERYBODY: Final = {ELSE: Code.OK}


@dataclass(frozen=True)
class Row:
    """One record kind, or one of its operations. See the module docstring."""

    name: str
    kind: Kind
    make: Callable[[Parties], bytes]
    scopes: frozenset[Scope]
    answers: Mapping[str, Code]
    exceptions: Mapping[tuple[str, Scope], Code] = field(default_factory=dict)

    def answer(self, party: str, scope: Scope) -> Code:
        """Returns the expected result code."""
        if scope not in self.scopes:
            return Code.SCOPE_DENIED
        by_party = self.answers.get(party, self.answers.get(ELSE))
        if by_party is None:
            raise LookupError(f"{self.name} does not say what it answers the {party}")
        return self.exceptions.get((party, scope), by_party)


def only(party: str, others: Code) -> dict[str, Code]:
    """Returns result codes in which only one party gets OK."""
    return {party: Code.OK, ELSE: others}


def sides(payer: Code, payee: Code, others: Code) -> dict[str, Code]:
    """Returns result codes for the two sides of a hold, channel or payment, hidden from others."""
    return {PAYER: payer, PAYEE: payee, ELSE: others}


def scopes(*named: Scope) -> frozenset[Scope]:
    return frozenset(named)


ROWS: Final = (
    Row(
        "PRINCIPAL",
        Kind.PRINCIPAL,
        lambda w: raw.principal(
            w.book.derived(w.signer.principal, w.signer.envelope_id, 0), w.new_key()
        ),
        scopes(OPERATE, Scope.REGISTER),
        only(OPERATOR, Code.SCOPE_DENIED),
    ),
    Row(
        "PRINCIPAL of type operator",
        Kind.PRINCIPAL,
        records.operator,
        scopes(OPERATE),
        only(OPERATOR, Code.SCOPE_DENIED),
    ),
    *(
        Row(
            f"KEY ADD {scope.name}",
            Kind.KEY,
            records.adds(scope),
            scopes(OPERATE if scope in OPERATORS_SCOPES else OWNER),
            only(OPERATOR if scope in OPERATORS_SCOPES else PAYER, Code.PRINCIPAL_MISMATCH),
        )
        for scope in Scope
        if scope is not Scope.NODE
    ),
    Row(
        "KEY REVOKE of another key",
        Kind.KEY,
        lambda w: raw.key(raw.REVOKE, w.spare_key(w.payer), w.payer.principal),
        scopes(OWNER, OPERATE),
        only(PAYER, Code.PRINCIPAL_MISMATCH),
    ),
    Row(
        "KEY REVOKE of an AUDIT key",
        Kind.KEY,
        lambda w: raw.key(raw.REVOKE, w.book.audit_key(), w.book.operator.principal),
        scopes(OWNER, OPERATE),
        only(OPERATOR, Code.PRINCIPAL_MISMATCH),
    ),
    Row(
        "KEY REVOKE of itself",
        Kind.KEY,
        lambda w: raw.key(raw.REVOKE, w.signer.use_new_key(), w.signer.principal),
        NOT_SYSTEM,
        EVERYBODY,
    ),
    Row(
        "KEY ROTATE of itself",
        Kind.KEY,
        lambda w: raw.key(raw.ROTATE, w.successor_of(w.signer.use_new_key()), w.signer.principal),
        scopes(OWNER, SPEND, METER, PRICE, Scope.CHANNEL),
        EVERYBODY,
    ),
    Row(
        "KEY RENEW",
        Kind.KEY,
        lambda w: records.renewal(w, w.payer, raw.SPEND),
        scopes(OWNER, OPERATE),
        only(PAYER, Code.PRINCIPAL_MISMATCH),
    ),
    Row(
        "KEY RENEW of an AUDIT key",
        Kind.KEY,
        lambda w: records.renewal(w, w.book.operator, raw.AUDIT),
        scopes(OWNER, OPERATE),
        only(OPERATOR, Code.PRINCIPAL_MISMATCH),
    ),
    Row(
        "RECOVER",
        Kind.RECOVER,
        records.recover,
        scopes(Scope.RECOVERY),
        only(PAYER, Code.PRINCIPAL_MISMATCH),
    ),
    Row(
        "VETO",
        Kind.VETO,
        lambda w: raw_recovery.veto(w.announced()),
        scopes(OWNER),
        only(PAYER, Code.RECOVERY_NOT_FOUND),
    ),
    Row("NAME", Kind.NAME, lambda w: raw.name(w.new_text()), scopes(OWNER), EVERYBODY),
    Row(
        "ACCOUNT OPEN",
        Kind.ACCOUNT,
        lambda w: raw.open_account(w.book.usd),
        scopes(OWNER),
        EVERYBODY,
    ),
    *(
        Row(
            f"ACCOUNT {name}",
            Kind.ACCOUNT,
            records.account(operation),
            scopes(OWNER),
            only(PAYER, Code.ACCOUNT_NOT_FOUND),
        )
        for name, operation in (
            ("FREEZE", raw.FREEZE),
            ("UNFREEZE", raw.UNFREEZE),
            ("CLOSE", raw.CLOSE),
        )
    ),
    Row(
        "UNIT",
        Kind.UNIT,
        lambda w: raw.unit(w.issuer.principal, w.new_symbol()),
        scopes(OPERATE, Scope.REGISTER),
        only(OPERATOR, Code.SCOPE_DENIED),
    ),
    Row(
        "ISSUE",
        Kind.ISSUE,
        lambda w: raw.issue(w.book.usd, w.payer.account, 1),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
    Row(
        "BURN from an own account",
        Kind.BURN,
        lambda w: raw.burn(w.book.usd, w.issuer.account, 1),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
    Row(
        "BURN from the payer's",
        Kind.BURN,
        lambda w: raw.burn(w.book.usd, w.payer.account, 1),
        scopes(OWNER),
        {ISSUER: Code.DEBIT_NOT_FOUND, ELSE: Code.UNIT_NOT_FOUND},
    ),
    Row(
        "CREDIT_LIMIT",
        Kind.CREDIT_LIMIT,
        lambda w: raw.credit_limit(w.book.usd, w.payer.account, 1),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
    Row(
        "TRANSFER",
        Kind.TRANSFER,
        lambda w: raw.transfer(w.payer.account, w.payee.account, 1),
        scopes(OWNER, SPEND),
        only(PAYER, Code.DEBIT_NOT_FOUND),
    ),
    Row(
        "TRANSFER with an exchange quote",
        Kind.TRANSFER,
        lambda w: w.exchange(),
        scopes(OWNER, SPEND),
        only(PAYER, Code.DEBIT_NOT_FOUND),
    ),
    Row(
        "RESERVE",
        Kind.RESERVE,
        records.reserve,
        scopes(OWNER, SPEND),
        only(PAYER, Code.DEBIT_NOT_FOUND),
    ),
    Row(
        "EXTEND",
        Kind.EXTEND,
        lambda w: raw.extend(w.hold(), 1),
        scopes(OWNER, SPEND),
        sides(Code.OK, Code.NOT_PAYER, Code.HOLD_NOT_FOUND),
    ),
    Row(
        "CAPTURE",
        Kind.CAPTURE,
        lambda w: raw.capture(w.hold(), 1),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.HOLD_NOT_FOUND),
    ),
    Row(
        "RELEASE",
        Kind.RELEASE,
        lambda w: raw.release(w.hold()),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.HOLD_NOT_FOUND),
    ),
    Row(
        "TAKE",
        Kind.TAKE,
        lambda w: raw.take(w.hold()),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.HOLD_NOT_FOUND),
    ),
    Row("METER", Kind.METER, made.meter, scopes(OWNER, SPEND), only(PAYER, Code.DEBIT_NOT_FOUND)),
    Row(
        "METER under a mandate",
        Kind.METER,
        made.meter_mandated,
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.MANDATE_NOT_FOUND),
    ),
    Row(
        "RESERVE under a quote",
        Kind.RESERVE,
        records.reserve_quoted,
        scopes(OWNER, SPEND),
        only(PAYER, Code.DEBIT_NOT_FOUND),
    ),
    Row(
        "RESERVE under a mandate",
        Kind.RESERVE,
        made.reserve_mandated,
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.MANDATE_NOT_FOUND),
    ),
    Row(
        "EXTEND under a mandate",
        Kind.EXTEND,
        made.extend_mandated,
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.HOLD_NOT_FOUND),
    ),
    Row("MANDATE", Kind.MANDATE, made.mandate, scopes(OWNER), only(PAYER, Code.DEBIT_NOT_FOUND)),
    Row(
        "MANDATE_END",
        Kind.MANDATE_END,
        lambda w: raw.mandate_end(w.mandate()),
        scopes(OWNER),
        sides(Code.OK, Code.OK, Code.MANDATE_NOT_FOUND),
    ),
    Row(
        "PAY_CLAIM PAY",
        Kind.PAY_CLAIM,
        lambda w: raw.pay_claim(w.claim(), 1, w.payer.account),
        scopes(OWNER, SPEND),
        sides(Code.OK, Code.NOT_PAYER, Code.CLAIM_NOT_FOUND),
    ),
    Row(
        "PAY_CLAIM WAIVE",
        Kind.PAY_CLAIM,
        lambda w: raw.waive_claim(w.claim()),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.CLAIM_NOT_FOUND),
    ),
    Row(
        "CHANNEL",
        Kind.CHANNEL,
        records.channel,
        scopes(OWNER, SPEND),
        only(PAYER, Code.DEBIT_NOT_FOUND),
    ),
    Row(
        "TOP_UP",
        Kind.TOP_UP,
        lambda w: raw.top_up(w.channel(), 1),
        scopes(OWNER, SPEND),
        sides(Code.OK, Code.NOT_PAYER, Code.CHANNEL_NOT_FOUND),
    ),
    Row(
        "VOUCHER",
        Kind.VOUCHER,
        lambda w: w.book.voucher(w.channel_key, w.channel(), 1),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.CHANNEL_NOT_FOUND),
    ),
    Row(
        "CHANNEL_CLOSE",
        Kind.CHANNEL_CLOSE,
        lambda w: raw.channel_close(w.channel()),
        scopes(OWNER, SPEND, METER),
        sides(Code.OK, Code.OK, Code.CHANNEL_NOT_FOUND),
        {(PAYER, METER): Code.SCOPE_DENIED, (PAYEE, SPEND): Code.SCOPE_DENIED},
    ),
    Row(
        "CARD",
        Kind.CARD,
        lambda w: raw.card(w.book.usd, w.book.now_ns + 120 * SECOND_NS, 1, b"r" * 32),
        scopes(OWNER, PRICE),
        EVERYBODY,
    ),
    Row(
        "PRICE",
        Kind.PRICE,
        lambda w: w.line(),
        scopes(OWNER, PRICE),
        only(PAYEE, Code.CARD_NOT_FOUND),
    ),
    Row(
        "CARD_PUBLISH",
        Kind.CARD_PUBLISH,
        lambda w: raw.card_publish(w.filled_draft().card),
        scopes(OWNER, PRICE),
        only(PAYEE, Code.CARD_NOT_FOUND),
    ),
    Row("LIST", Kind.LIST, lambda _: raw_grants.id_list([b"m" * 16]), scopes(OWNER), EVERYBODY),
    Row(
        "GRANT",
        Kind.GRANT,
        lambda w: raw_grants.grant(
            w.payer.account, w.payee.principal, 1, w.book.now_ns + 60 * SECOND_NS
        ),
        scopes(OWNER),
        only(PAYER, Code.DEBIT_NOT_FOUND),
    ),
    Row(
        "CLAW_BACK of the payer's grant to the payee",
        Kind.CLAW_BACK,
        lambda w: raw_grants.claw_back(w.grant()),
        scopes(OWNER),
        sides(Code.OK, Code.OK, Code.GRANT_NOT_FOUND),
    ),
    Row(
        "RELATION STATE of payer and payee",
        Kind.RELATION,
        lambda w: raw_grants.relation(w.payers_and_payees()),
        scopes(OWNER),
        {PAYER: Code.SELF_DECLARED, PAYEE: Code.SELF_DECLARED, ELSE: Code.OK},
    ),
    Row(
        "RELATION END of a stranger's",
        Kind.RELATION,
        lambda w: raw_grants.relation(w.related_by_stranger(), raw_grants.END),
        scopes(OWNER),
        only(STRANGER, Code.RELATION_NOT_FOUND),
    ),
    Row(
        "LIMIT KEY",
        Kind.LIMIT,
        lambda w: raw.limit(raw.OF_KEY, raw.TOTAL, w.agent(), w.book.usd, 10**9),
        scopes(OWNER, SPEND),
        only(PAYER, Code.KEY_NOT_FOUND),
        {(PAYER, SPEND): Code.SCOPE_DENIED},
    ),
    Row(
        "LIMIT KEY of a METER key",
        Kind.LIMIT,
        lambda w: raw.limit(
            raw.OF_KEY, raw.TOTAL, w.book.add_key(w.payer, METER), w.book.usd, 10**9
        ),
        scopes(OWNER, SPEND),
        only(PAYER, Code.KEY_NOT_FOUND),
        {(PAYER, SPEND): Code.SCOPE_DENIED},
    ),
    Row(
        "LIMIT KEY of itself",
        Kind.LIMIT,
        lambda w: raw.limit(raw.OF_KEY, raw.TOTAL, w.signer.use_new_key(), w.book.usd, 10**9),
        scopes(OWNER, SPEND),
        EVERYBODY,
        {(party, OWNER): Code.KEY_NOT_FOUND for party in PARTIES},
    ),
    *(
        Row(
            f"LIMIT {name}",
            Kind.LIMIT,
            records.limit(target, window),
            scopes(OWNER),
            only(PAYER, other),
        )
        for name, target, window, other in (
            ("ACCOUNT", raw.OF_ACCOUNT, raw.DAY, Code.ACCOUNT_NOT_FOUND),
            ("PRINCIPAL", raw.OF_PRINCIPAL, raw.MONTH, Code.PRINCIPAL_MISMATCH),
            ("PAYEE", raw.OF_PAYEE, raw.HELD, Code.ACCOUNT_NOT_FOUND),
        )
    ),
    Row("ZONE", Kind.ZONE, lambda w: w.new_zone(), scopes(OPERATE), EVERYBODY),
    Row(
        "DELEGATE",
        Kind.DELEGATE,
        lambda w: raw.delegate(w.agent(), w.keys[PAYER, SPEND]),
        scopes(OWNER, SPEND),
        only(PAYER, Code.KEY_NOT_FOUND),
        {(PAYER, SPEND): Code.SCOPE_DENIED},
    ),
    Row(
        "DELEGATE further down",
        Kind.DELEGATE,
        lambda w: raw.delegate(w.agent(w.keys[PAYER, SPEND]), w.keys[PAYER, SPEND]),
        scopes(OWNER, SPEND),
        only(PAYER, Code.KEY_NOT_FOUND),
    ),
    Row(
        "KILL",
        Kind.KILL,
        lambda w: raw.kill(w.agent()),
        scopes(OWNER, SPEND),
        only(PAYER, Code.KEY_NOT_FOUND),
        {(PAYER, SPEND): Code.SCOPE_DENIED},
    ),
    Row(
        "KILL of a key under it",
        Kind.KILL,
        lambda w: raw.kill(w.agent(w.keys[PAYER, SPEND])),
        scopes(OWNER, SPEND),
        only(PAYER, Code.KEY_NOT_FOUND),
    ),
    Row(
        "REFUND",
        Kind.REFUND,
        lambda w: raw.refund(w.payment(), 1),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.CITED_NOT_FOUND),
    ),
    Row(
        "DISPUTE",
        Kind.DISPUTE,
        lambda w: raw.dispute(w.payment(), 1, w.book.now_ns + 60 * SECOND_NS),
        scopes(OWNER, SPEND),
        sides(Code.OK, Code.NOT_PAYER, Code.CITED_NOT_FOUND),
    ),
    Row(
        "DISPUTE_ANSWER",
        Kind.DISPUTE_ANSWER,
        lambda w: raw.dispute_answer(w.disputed(), 1),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.DISPUTE_NOT_FOUND),
    ),
    Row(
        "REPRICE",
        Kind.REPRICE,
        lambda w: w.repriced(),
        scopes(OWNER, METER),
        sides(Code.NOT_PAYEE, Code.OK, Code.CITED_NOT_FOUND),
    ),
    *(
        Row(kind.name, kind, make, scopes(OPERATE), only(OPERATOR, Code.SCOPE_DENIED))
        for kind, make in (
            (
                Kind.SUSPEND,
                lambda w: raw_proposals.suspend(raw_proposals.SUSPEND, w.book.account(w.payer)),
            ),
            (Kind.REFERENCE_WINDOW, lambda _: raw_proposals.reference_window(SECOND_NS)),
            (Kind.NODE, lambda w: w.moved_node()),
            (Kind.QUORUM, lambda _: raw_proposals.quorum(1)),
            (Kind.AUTHORITY, lambda w: w.new_authority()),
            (Kind.CEILING, issuers.ceiling),
            (Kind.ISSUER, issuers.issuer),
        )
    ),
    *(
        Row(f"SUCCESSION {make.__name__.upper()}", Kind.SUCCESSION, make, scopes(OWNER), answers)
        for make, answers in (
            (issuers.allow, only(ISSUER, Code.UNIT_NOT_FOUND)),
            (issuers.consent, {ISSUER: Code.ISSUER_STATE, ELSE: Code.OK}),
            (issuers.retract, only(STRANGER, Code.CONSENT_NOT_FOUND)),
        )
    ),
    Row(
        "WITHDRAW, without a signature to withdraw",
        Kind.WITHDRAW,
        lambda _: raw_proposals.withdraw(1),
        scopes(OPERATE),
        {ELSE: Code.SIGNATURE_NOT_FOUND},
    ),
    Row(
        "UPGRADE, after the ledger has been upgraded",
        Kind.UPGRADE,
        lambda _: raw_proposals.upgrade(2, [bytes([1]) * 96 + bytes(8)]),
        scopes(OPERATE),
        {OPERATOR: Code.RULES_STATE, ELSE: Code.SCOPE_DENIED},
    ),
    Row("TICK", Kind.TICK, lambda _: raw.tick(), scopes(Scope.NODE), EVERYBODY),
    Row("MEMBERS", Kind.MEMBERS, lambda w: w.next_configuration(), scopes(Scope.NODE), EVERYBODY),
    Row(
        "UNIT of obligations",
        Kind.UNIT,
        lambda w: raw.unit(
            w.issuer.principal, w.new_symbol(), settlement=w.book.usd, flags=raw.DEFERRED
        ),
        scopes(OPERATE, Scope.REGISTER),
        only(OPERATOR, Code.SCOPE_DENIED),
    ),
    Row(
        "CREDIT_LIMIT of obligations",
        Kind.CREDIT_LIMIT,
        lambda w: w.debt().admit(),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
    Row(
        "JOIN",
        Kind.JOIN,
        lambda w: raw.join(w.outsider(), w.payer.account, 1),
        scopes(OWNER),
        only(PAYER, Code.ACCOUNT_NOT_FOUND),
    ),
    Row(
        "WINDOW_CLOSE",
        Kind.WINDOW_CLOSE,
        lambda w: raw.window_close(w.debt().unit, 1),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
    Row(
        "SETTLE",
        Kind.SETTLE,
        lambda w: w.closed_debt().settle(),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
    Row(
        "FAIL",
        Kind.FAIL,
        lambda w: w.closed_debt(can_pay=False).fail(),
        scopes(OWNER),
        only(ISSUER, Code.UNIT_NOT_FOUND),
    ),
)
