"""The worst-case ledger state for each record kind, which `costs.py` measures.

A new record kind must be added to `ALIKE` if its cost is independent of the ledger's size, or to
`CROWDS` with a worst case.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import combinations, cycle, islice, pairwise, permutations
from typing import Final, Self

from tests.differential.authority_issuers import issuer
from tests.differential.authority_world import Parties
from tests.differential.book import SECOND_NS, Member
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import LEARNER, REMOVE, NewNode, node
from tests.differential.cases.prices import draft_card

from tallystick_ledger.limits import (
    MAX_CITED_RECORDS,
    MAX_LIMITS,
    MAX_LIST_IDS,
    MAX_MEMBERS,
    MAX_SPONSOR_GRANTS,
)
from tallystick_ledger.records import Kind, Scope
from tallystick_ledger.state_rows import PairRow, Table

KEYS: Final = 970
DISPUTES: Final = 20_480
PACK: Final = 8_000
NODES: Final = 1_000

# These read rows by id, or only as many rows as the record itself names.
ALIKE: Final = frozenset(
    {
        *(Kind.PRINCIPAL, Kind.NAME, Kind.LIST, Kind.ACCOUNT, Kind.RECOVER, Kind.VETO, Kind.UNIT),
        *(Kind.ISSUE, Kind.BURN, Kind.CREDIT_LIMIT, Kind.TRANSFER, Kind.EXTEND, Kind.CAPTURE),
        *(Kind.RELEASE, Kind.MANDATE, Kind.MANDATE_END, Kind.PAY_CLAIM, Kind.CHANNEL, Kind.TOP_UP),
        *(Kind.CHANNEL_CLOSE, Kind.CARD, Kind.PRICE, Kind.GRANT, Kind.CLAW_BACK, Kind.RELATION),
        *(Kind.LIMIT, Kind.ZONE, Kind.REFUND, Kind.DISPUTE_ANSWER, Kind.REPRICE, Kind.TICK),
        *(Kind.REFERENCE_WINDOW, Kind.QUORUM, Kind.AUTHORITY),
        *(Kind.SUSPEND, Kind.CEILING, Kind.SUCCESSION, Kind.WITHDRAW, Kind.TAKE),
        *(Kind.UPGRADE, Kind.MEMBERS),  # at most one per block
        Kind.CONT,  # belongs to the record before it
    }
)


@dataclass(frozen=True)
class Meeting:
    """A record that is measured against its worst-case state.

    Attributes:
        key: The signing key.
        record: The record, which the ledger accepts unless `is_refused` is set.
        is_refused: Whether the worst case is a rejection.
    """

    key: bytes
    record: bytes
    is_refused: bool = False


def _agents(world: Parties) -> list[bytes]:
    payer = world.payer
    keys = [world.book.fresh_key() for _ in range(KEYS)]
    added = [raw.key(raw.ADD, key, payer.principal, scope=Scope.SPEND) for key in keys]
    world.book.ok(payer.key, *added)
    return keys


def _kill(world: Parties) -> Meeting:
    """Kills a key to which all other keys are subordinate."""
    top, *others = _agents(world)
    world.book.ok(world.payer.key, *(raw.delegate(key, top) for key in others))
    return Meeting(world.payer.key, raw.kill(top))


def _delegate(world: Parties) -> Meeting:
    under, above, *_ = _agents(world)
    return Meeting(world.payer.key, raw.delegate(under, above))


def _revoke(world: Parties) -> Meeting:
    gone = _agents(world)[0]
    return Meeting(world.payer.key, raw.key(raw.REVOKE, gone, world.payer.principal))


def _publish(world: Parties) -> Meeting:
    """Publishes a complete card with a wrong root."""
    book, payee = world.book, world.payee
    draft = draft_card(book, payee, world.names(), lines=63, root=b"wrong root".ljust(32))
    book.ok(payee.key, *draft.lines)
    return Meeting(payee.key, raw.card_publish(draft.card), is_refused=True)


def _bad_voucher(world: Parties) -> Meeting:
    book, payer, payee = world.book, world.payer, world.payee
    until_ns = 900 * SECOND_NS
    opened = raw.channel(payer.account, payee.account, 10, world.channel_key.public_key, until_ns)
    channel = book.ok(payer.key, opened).ids[0]
    right = book.voucher(world.channel_key, channel, 1)
    return Meeting(payee.key, right[:-1] + bytes([right[-1] ^ 1]), is_refused=True)


def _add_grants(world: Parties) -> None:
    """Adds 64 grants to the payer, each with a small cap and a long provider list."""
    book, payer = world.book, world.payer
    book.issue(payer.account, 10**9)
    for sponsor in (world.stranger, world.issuer):
        book.issue(sponsor.account, 10**9)
        others = [book.new_id() for _ in range(MAX_LIST_IDS - 1)]
        providers = book.id_list(sponsor, world.payee.principal, *others)
        registrar = world.issuer.principal
        for cap in range(1, MAX_SPONSOR_GRANTS + 1):  # each pays more than the previous one
            terms = {"cap": cap, "priority": cap, "providers": providers, "registrar": registrar}
            book.grant(sponsor, payer, 10**6, **terms)


def _reserve(world: Parties) -> Meeting:
    _add_grants(world)
    until_ns = world.book.now_ns + 60 * SECOND_NS
    record = raw.reserve(world.payer.account, world.payee.account, 1_000, until_ns)
    return Meeting(world.payer.key, record)


def _meter(world: Parties) -> Meeting:
    card, names = world.card(), world.names()
    _add_grants(world)
    content = raw.metered(card, names.model, raw.usage([(names.meter, 1_000)]))
    accounts = (world.payer.account, world.payee.account)
    return Meeting(world.payer.key, raw.meter(*accounts, 1_000, content))


# -- netting ---------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Crowd:
    """A full deferred unit in which every member owes every other member.

    Attributes:
        world: Its payer owns all accounts, and its issuer runs the netting.
        unit: The unit, with its first window open.
        members: The members, each of which owes the next one an extra amount.
        pairs: Debtor, creditor, amount.
    """

    world: Parties
    unit: bytes
    members: list[Member]
    pairs: list[tuple[bytes, bytes, int]]

    @classmethod
    def of(
        cls,
        world: Parties,
        extra: Callable[[int], int],
        *,
        maximum: int = 1_000,
        size: int = MAX_MEMBERS,
    ) -> Self:
        """Each member owes the next `extra` more. All but the first may owe `maximum`."""
        book, payer = world.book, world.payer
        book.issue(payer.account, 1_000 * MAX_MEMBERS)
        unit = book.deferred_unit(world.new_symbol())
        members = [
            book.member(payer, unit, maximum if at else 1_000, 1_000 if at else 0)
            for at in range(size)
        ]
        accounts = [member.account for member in members]
        # Pay in both directions, so that net debts stay small.
        pairs = [(*way, 1) for pair in combinations(accounts, 2) for way in (pair, pair[::-1])]
        pairs += [(*pair, extra(at)) for at, pair in enumerate(pairwise(accounts))]
        for start in range(0, len(pairs), PACK):
            some = pairs[start : start + PACK]
            book.ok(payer.key, *(raw.transfer(*pair) for pair in some))
        return cls(world, unit, members, pairs)

    def close(self) -> None:
        self.world.book.ok(self.world.issuer.key, raw.window_close(self.unit, 1))

    def dispute(self, count: int) -> None:
        """Opens `count` disputes of one minor unit each, spread over all pairs."""
        book, payer = self.world.book, self.world.payer
        until_ns = book.now_ns + 900 * SECOND_NS
        accounts = [member.account for member in self.members]
        pairs = cycle(permutations(accounts, 2))
        for _ in range(0, count, MAX_CITED_RECORDS):
            paid = [raw.transfer(*pair, 1) for pair in islice(pairs, MAX_CITED_RECORDS)]
            first = book.ok(payer.key, *paid).first_sequence
            cited = range(first, first + MAX_CITED_RECORDS)
            book.ok(payer.key, *(raw.dispute(each, 1, until_ns) for each in cited))


def window_close(world: Parties, size: int = MAX_MEMBERS, disputes: int = DISPUTES) -> Meeting:
    crowd = Crowd.of(world, lambda at: at + 1, size=size)
    crowd.dispute(disputes)
    return Meeting(world.issuer.key, raw.window_close(crowd.unit, 1))


def reopened(world: Parties, disputes: int) -> Meeting:
    """Disputes are partly accepted and then reopened, so half have nothing left to dispute."""
    crowd = Crowd.of(world, lambda _: 1, maximum=3 * disputes, size=2)
    book, payer = world.book, world.payer
    debtor, creditor = (member.account for member in reversed(crowd.members))
    book.issue(crowd.members[1].settlement, 3 * disputes)
    until_ns = book.now_ns + 900 * SECOND_NS
    cited: list[int] = []
    for _ in range(0, disputes, MAX_CITED_RECORDS):
        paid = [raw.transfer(debtor, creditor, 3)] * MAX_CITED_RECORDS
        first = book.ok(payer.key, *paid).first_sequence
        cited += range(first, first + MAX_CITED_RECORDS)
        book.ok(payer.key, *(raw.dispute(each, 1, until_ns) for each in cited[-MAX_CITED_RECORDS:]))
    crowd.close()
    for start in range(0, disputes, MAX_CITED_RECORDS):
        some = cited[start : start + MAX_CITED_RECORDS]
        book.ok(payer.key, *(raw.dispute_answer(each, 1) for each in some))
        book.ok(payer.key, *(raw.dispute(each, 2, until_ns) for each in some))
    rows = map(PairRow.decode, book.engine.rows(Table.PAIR))
    closed = [
        (row.debtor_account, row.creditor_account, int(row.amount))
        for row in rows
        if row.window == 1
    ]
    book.ok(world.issuer.key, book.settle(crowd.unit, 1, closed))
    return Meeting(world.issuer.key, raw.window_close(crowd.unit, 2))


def _settle(world: Parties) -> Meeting:
    crowd = Crowd.of(world, lambda at: at + 1)
    world.book.issue(crowd.members[0].settlement, 1_000)
    crowd.close()
    return Meeting(world.issuer.key, world.book.settle(crowd.unit, 1, crowd.pairs))


def fail(world: Parties, size: int = MAX_MEMBERS) -> Meeting:
    """The first member cannot pay, which pushes the next one over its maximum debit."""
    crowd = Crowd.of(world, lambda _: 1_000, maximum=1, size=size)
    crowd.close()
    return Meeting(world.issuer.key, raw.fail(crowd.unit, 1, crowd.members[0].account))


def _join(world: Parties) -> Meeting:
    """The last member changes its terms."""
    member = Crowd.of(world, lambda at: at + 1).members[-1]
    return Meeting(world.payer.key, raw.join(member.account, member.settlement, 999))


def _dispute(world: Parties) -> Meeting:
    crowd = Crowd.of(world, lambda at: at + 1)
    crowd.dispute(DISPUTES)
    debtor, creditor = crowd.members[:2]
    paid = world.book.ok(world.payer.key, raw.transfer(debtor.account, creditor.account, 1))
    until_ns = world.book.now_ns + 60 * SECOND_NS
    return Meeting(world.payer.key, raw.dispute(paid.first_sequence, 1, until_ns))


def _invite(world: Parties) -> Meeting:
    """Invites a node after most of the ledger's possible nodes have been removed."""
    book, operator = world.book, world.book.operator.key
    ledger_id = book.genesis.ledger_id
    for raft_id in range(100, 100 + NODES):
        gone = NewNode(ledger_id, raft_id)
        book.ok(operator, gone.invite(LEARNER), node(REMOVE, raft_id))
    return Meeting(operator, NewNode(ledger_id, 8).invite(LEARNER))


def _replace_issuer(world: Parties) -> Meeting:
    """Replaces an issuer that has put all of its spending limits on the issuance account."""
    book, record, unit = world.book, issuer(world), world.offered_unit
    for _ in range(MAX_LIMITS // 512):
        payees = book.ok(book.register().key, *[raw.open_account(unit)] * 512).ids
        limits = (raw.limit(raw.OF_PAYEE, raw.HELD, unit + each, unit, 1) for each in payees)
        book.ok(world.issuer.key, *limits)
    return Meeting(book.operator.key, record)


CROWDS: Final[dict[Kind, dict[str, Callable[[Parties], Meeting]]]] = {
    Kind.KEY: {"KEY REVOKE among 970 keys": _revoke},
    Kind.DELEGATE: {"DELEGATE among 970 keys": _delegate},
    Kind.NODE: {f"NODE INVITE among {NODES:,}": _invite},
    Kind.ISSUER: {f"ISSUER that deletes {MAX_LIMITS:,} limits": _replace_issuer},
    Kind.KILL: {"KILL of 970 keys": _kill},
    Kind.RESERVE: {"RESERVE under 64 grants": _reserve},
    Kind.METER: {"METER under 64 grants": _meter},
    Kind.CARD_PUBLISH: {"CARD_PUBLISH of 63 lines under a wrong root": _publish},
    Kind.VOUCHER: {"VOUCHER with a wrong signature": _bad_voucher},
    Kind.JOIN: {"JOIN among 256 members": _join},
    Kind.WINDOW_CLOSE: {f"WINDOW_CLOSE of 65,000 pairs and {DISPUTES:,} disputes": window_close},
    Kind.SETTLE: {"SETTLE of 65,000 pairs": _settle},
    Kind.FAIL: {"FAIL that 255 members follow": fail},
    Kind.DISPUTE: {f"DISPUTE among {DISPUTES:,}": _dispute},
}
