"""The last part of `execution.json`: the ledger upgrades to rules version 3."""

from typing import TYPE_CHECKING

from tests.differential.builders import raw, raw_quotes
from tests.differential.builders.raw_mandated import mandated
from tests.differential.builders.raw_proposals import (
    GONE,
    INVITE,
    LEARNER,
    PROMOTE,
    REMOVE,
    RESUME,
    SUSPEND,
    VOTER,
    NewNode,
    authority,
    members,
    node,
    quorum,
    reference_window,
    suspend,
    upgrade,
)
from tests.vectors.execution_netting import settle
from tests.vectors.fixed import key

from tallystick_ledger.ids import Amount, ChannelId
from tallystick_ledger.limits import MAX_NETTED
from tallystick_ledger.records.upgrade import Approval
from tallystick_ledger.signing.vouchers import sign_voucher

if TYPE_CHECKING:
    from tests.vectors.execution_story import Cast, Story


def change_over(story: "Story", cast: "Cast") -> None:
    """A second UPGRADE."""
    approval = Approval.sign(cast.operator, story.ledger_id, 3)
    story.rules_version = 3
    record = upgrade(3, [approval.encode()])
    story.send("the ledger changes over to version 3", cast.operator, record)


def suspension(story: "Story", cast: "Cast") -> None:
    """Zoe tries and fails to pay herself, and loses a channel's key."""
    owner, channel_key = key("Zoe"), key("Zoe's channel")
    envelope_id = story.new_id()
    zoe = story.derived(cast.operator.public_key, envelope_id, 0)
    record = cast.principal_record(zoe, owner)
    story.apply("Zoe", story.envelope(cast.operator, record, envelope_id=envelope_id))
    opened = [raw.open_account(cast.usd)] * 2
    first, second = story.send("her accounts", owner, *opened)
    story.send("money", cast.bank_key, raw.issue(cast.usd, first, 100))
    added = story.key_record(raw.ADD, channel_key, zoe, scope=raw.CHANNEL_SCOPE)
    until_ns = story.now_ns + 60 * 10**9
    _, hold, channel = story.send(
        "which she promises to herself",
        owner,
        added,
        raw.reserve(first, second, 10, until_ns),
        raw.channel(first, second, 10, channel_key.public_key, 10**9),
    )
    commitment = b"z" * 24
    parts = (ChannelId(channel), Amount(10), commitment)
    signature = sign_voucher(channel_key, story.ledger_id, *parts)
    voucher = raw.voucher(channel, 10, commitment, signature)
    story.send("an order", cast.operator, suspend(SUSPEND, first))
    story.send("keeps it", owner, raw.capture(hold, 10), voucher, raw.release(hold))
    story.send("until it ends", cast.operator, suspend(RESUME, first))
    revoked = story.key_record(raw.REVOKE, channel_key, zoe)
    topped_up = raw.top_up(channel, 1)
    story.send("a channel without its key", owner, topped_up, revoked, topped_up, voucher)


def full_block(story: "Story", cast: "Cast") -> None:
    """Yann closes and settles empty windows until the block reaches its netting limit."""
    names = ["Yann", *(f"friend {number} of Yann" for number in range(1, 9))]
    envelope_id = story.new_id()
    people = [story.derived(cast.operator.public_key, envelope_id, at) for at in range(len(names))]
    owner, *friends = keys = [key(name) for name in names]
    records = [cast.principal_record(*each) for each in zip(people, keys, strict=True)]
    envelope = story.envelope(cast.operator, *records, envelope_id=envelope_id)
    story.apply("Yann and his friends", envelope)
    made = raw.unit(people[0], b"NOTE".ljust(16, b"\0"), 9, settlement=cast.usd, flags=raw.DEFERRED)
    unit, *_ = story.send("his unit", cast.operator, made)
    opened = [raw.open_account(unit), raw.open_account(cast.usd)] * 3
    for friend in friends:
        ids = story.send("accounts", friend, *opened)
        members = list(zip(ids[::2], ids[1::2], strict=True))
        story.send("are let in", owner, *(raw.credit_limit(unit, each, 1) for each, _ in members))
        story.send("and join", friend, *(raw.join(*each, 1) for each in members))
    turns = [
        record
        for window in range(1, MAX_NETTED // (3 * len(friends)) // 2 + 2)
        for record in (raw.window_close(unit, window), settle(story, unit, window, []))
    ]
    story.send("a block nets only so much", owner, *turns)


def quotes(story: "Story", cast: "Cast") -> None:
    """A quote ends with its signing key, but existing holds are still paid."""
    seller, price_key, buyer = key("Yan"), key("Yan's prices"), key("Zoe")
    envelope_id = story.new_id()
    yan = story.derived(cast.operator.public_key, envelope_id, 0)
    record = cast.principal_record(yan, seller)
    story.apply("Yan", story.envelope(cast.operator, record, envelope_id=envelope_id))
    added = story.key_record(raw.ADD, price_key, yan, scope=raw.PRICE_SCOPE)
    shop, _ = story.send("sells", seller, raw.open_account(cast.usd), added)
    zoe = story.state.keys[buyer.public_key].principal
    purse = next(row.account for row in story.state.accounts.members(zoe) if row.available > 50)
    model, meter, *_ = cast.words
    line = raw_quotes.quote_line(model, meter, 1_000_000)
    until_ns = story.now_ns + 60 * 10**9
    body = raw_quotes.quote_body(price_key.public_key, zoe, cast.usd, 50, until_ns, [line])
    quote, prefix = raw_quotes.quote_id(body), b"tallystick/quote/v1\0"
    signed = raw_quotes.quote(body, price_key.sign(prefix + story.ledger_id + body))
    content = raw.metered(quote, model, raw.usage([(meter, 5)]))
    metered = raw_quotes.meter_quoted(raw.meter(purse, shop, 5, content), content, signed)
    flat, terms = raw.reserve(purse, shop, 10, until_ns), raw.terms(quote, model)
    _, hold = story.send("to Zoe", buyer, metered, raw_quotes.quoted(flat, terms, b""))
    story.send("until the key is gone", seller, story.key_record(raw.REVOKE, price_key, yan))
    story.send("nothing new is agreed", buyer, metered, raw.extend(hold, 1))
    used = raw.used(raw.capture(hold, 10, flags=raw.FINAL), raw.usage([(meter, 10)]))
    story.send("what was is paid", seller, used)


def mandated_holds(story: "Story", cast: "Cast") -> None:
    """Yan serves Xenia under a mandate; his server's METER key puts her money on hold."""
    seller, server, buyer = key("Yan"), key("Yan's server"), key("Xenia")
    envelope_id = story.new_id()
    xenia = story.derived(cast.operator.public_key, envelope_id, 0)
    record = cast.principal_record(xenia, buyer)
    story.apply("Xenia", story.envelope(cast.operator, record, envelope_id=envelope_id))
    (purse,) = story.send("her account", buyer, raw.open_account(cast.usd))
    story.send("her money", cast.bank_key, raw.issue(cast.usd, purse, 100))
    yan = story.state.keys[seller.public_key].principal
    added = story.key_record(raw.ADD, server, yan, scope=raw.METER_SCOPE)
    story.send("a key for his server", seller, added)
    shop = next(row.account for row in story.state.accounts.members(yan))
    model, meter, *_ = cast.words
    line = raw_quotes.quote_line(model, meter, 1_000_000)
    until_ns = story.now_ns + 60 * 10**9
    body = raw_quotes.quote_body(seller.public_key, xenia, cast.usd, 100, until_ns, [line])
    quote, prefix = raw_quotes.quote_id(body), b"tallystick/quote/v1\0"
    signed = raw_quotes.quote(body, seller.sign(prefix + story.ledger_id + body))
    given = raw.mandate(purse, yan, 30, 20, until_ns)
    (mandate,) = story.send("she permits 30", buyer, given)

    def held(maximum: int, **terms: int) -> bytes:
        flat = raw.reserve(purse, shop, maximum, story.now_ns + 30 * 10**9)
        quoted = raw_quotes.quoted(flat, raw.terms(quote, model, **terms), signed)
        return mandated(quoted, mandate)

    def used(hold: bytes, amount: int) -> bytes:
        usage = raw.usage([(meter, amount)])
        return raw.used(raw.capture(hold, amount, flags=raw.FINAL), usage)

    flat = raw.reserve(purse, shop, 5, until_ns)
    hold, *_ = story.send(
        "he holds, and cannot hold more",
        server,
        held(15, overrun=raw.CAP),
        held(5, overrun=raw.CAP),
        held(11),
        held(21),
        held(5, overrun=raw.DEBT, debt_limit=1),
        mandated(flat),
        raw.patched(held(5), 2, raw.u16(0)),
    )
    more = mandated(raw.extend(hold, 5))
    story.send("he extends it once", server, more, more, raw.extend(hold, 1), used(hold, 7))
    (late,) = story.send("and holds again", server, held(18, overrun=raw.CAP))
    story.send("she does not", buyer, raw.extend(late, 1), mandated(raw.extend(late, 1)))
    story.send("she ends it", buyer, raw.mandate_end(mandate))
    story.send("what is held stays", server, held(1), mandated(raw.extend(late, 1)))
    story.now_ns += 31 * 10**9
    story.send("and can be charged late", server, used(late, 4))


def keys(story: "Story", _: "Cast") -> None:
    """Ended keys are evicted to make room, and can never be registered again."""
    owner = key("Zoe")
    zoe = story.state.keys[owner.public_key].principal
    short = [key(f"Zoe's agent {number}") for number in range(20)]
    for agent in short[:18]:
        added = story.key_record(raw.ADD, agent, zoe, scope=raw.SPEND)
        story.send("an agent", owner, added, story.key_record(raw.REVOKE, agent, zoe))
    added = [story.key_record(raw.ADD, agent, zoe, scope=raw.SPEND) for agent in short[18:]]
    story.send("the oldest makes room", owner, added[0])
    story.now_ns += 8 * 86_400 * 10**9
    again = story.key_record(raw.ADD, short[0], zoe, scope=raw.SPEND)
    story.send("and stays known, a week later, too", owner, *added, again)


def references(story: "Story", cast: "Cast") -> None:
    """REFERENCE_WINDOW, with valid and invalid values."""
    window = reference_window(60 * 10**9, 3)
    wrong = [reference_window(0), reference_window(10**9, 0), raw.patched(window, 20, b"\1")]
    story.send("references are remembered for longer", cast.operator, window, *wrong)


def nodes(story: "Story", cast: "Cast") -> None:
    """A new node replaces the first one, and a new TLS authority replaces another."""
    new, other = (NewNode(story.ledger_id, raft_id) for raft_id in (2, 4))
    first = story.state.genesis.nodes[0].raft_id
    forged = node(INVITE, 4, LEARNER, other.keys + new.proofs + b"n:1 n:2")
    invite = new.invite()
    story.send("a node is invited", cast.operator, invite, invite, forged, node(PROMOTE, 9))
    learns, votes = (members(role, 2, role - 1, new.keys) for role in (LEARNER, VOTER))
    story.send("it does not vote at once", cast.node, members(VOTER, 2, 1, new.keys))
    for note, record in (("it learns", learns), ("it votes", votes), ("once only", votes)):
        story.send(note, cast.node, record)
    story.send("the first one is to go", cast.operator, node(REMOVE, first), node(REMOVE, first))
    keys = story.state.nodes[first].keys.encode()
    story.send("and goes", new.ledger, members(GONE, first, 3, keys))
    story.send("it signs nothing more", cast.node, raw.tick())
    added, ended = (authority(operation, b"a" * 32) for operation in (1, 2))
    story.send("authorities", cast.operator, added, added, ended, quorum(1), quorum(2))
