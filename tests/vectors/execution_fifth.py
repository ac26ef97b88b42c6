"""The scenario in `execution_fifth.json`: a ledger goes from rules version 4 to 5, and uses it."""

from dataclasses import replace
from typing import Final

from tests.differential.builders import raw, raw_grants
from tests.differential.builders.raw_proposals import approved_upgrade
from tests.vectors import execution_story
from tests.vectors.execution_story import SECOND_NS, Cast, Story
from tests.vectors.fixed import Json, key

from tallystick_ledger.genesis import Caps

AGENT = key("an agent")
GENESIS: Final = replace(
    execution_story.GENESIS,
    origin="example.org/fifth",
    rules_version=4,
    operator_quorum=1,
    caps=Caps(),
    hold_max_lifetime_ns=1_000 * SECOND_NS,
    hold_retention_ns=100 * SECOND_NS,
    reference_window_ns=900 * SECOND_NS,
)


class Market:
    """The bank sells units at 1, and Bob sponsors 40 % of Alice's charges, up to 30 each."""

    def __init__(self, story: Story, cast: Cast) -> None:
        self.story, self.cast = story, cast
        names = raw.name(b"model", raw.MODEL_NAME), raw.name(b"unit", raw.METER_NAME)
        self.model, self.meter = story.send("names", cast.bank_key, *names)
        (self.income,) = story.send("an account", cast.bank_key, raw.open_account(cast.usd))
        money = (raw.issue(cast.usd, each, 1_000) for each in (cast.alice_usd, cast.bob_usd))
        story.send("money", cast.bank_key, *money)
        self.card = self.publish(1)
        terms = cast.bob_usd, cast.alice, 200, story.now_ns + 5_000 * SECOND_NS
        story.send("a grant", cast.bob_key, raw_grants.grant(*terms, ratio=400_000, cap=30))

    def publish(self, price: int, supersedes: bytes = raw.ZERO_ID) -> bytes:
        story, bank, envelope_id = self.story, self.cast.bank_key, self.story.new_id()
        card = story.derived(bank.public_key, envelope_id, 0)
        line, from_ns = raw.price(card, self.model, self.meter, price * 10**6), story.now_ns
        from_ns += 61 * SECOND_NS
        draft = raw.card(self.cast.usd, from_ns, 1, raw.lines_root([line]), supersedes=supersedes)
        records = draft, line, raw.card_publish(card)
        story.apply("a card", story.envelope(bank, *records, envelope_id=envelope_id))
        story.now_ns = from_ns
        return card

    def holds(self, *maxima: int) -> list[bytes]:
        accounts, until_ns = (self.cast.alice_usd, self.income), self.story.now_ns + 20 * SECOND_NS
        terms = raw.terms(self.card, self.model, overrun=raw.CAP)
        records = (raw.priced(raw.reserve(*accounts, each, until_ns), terms) for each in maxima)
        return self.story.send("holds", self.cast.alice_key, *records)

    def used(self, hold: bytes, amount: int, flags: int = raw.FINAL) -> bytes:
        return raw.used(raw.capture(hold, amount, flags=flags), raw.usage([(self.meter, amount)]))

    def dated(self, at_ns: int, reference: int) -> bytes:
        content = raw.metered(self.card, self.model, raw.usage([(self.meter, 3)]))
        fields = self.cast.alice_usd, self.income, 3, content, reference
        return raw.meter(*fields, flags=raw.DATED | raw.UNIQUE, occurred_at_ns=at_ns)


def holds(story: Story, cast: Cast, market: Market) -> None:
    alice, bank = cast.alice_key, cast.bank_key
    subject = cast.alice_usd + raw.ZERO_ID
    story.send("a limit", alice, raw.limit(raw.OF_ACCOUNT, raw.TOTAL, subject, cast.usd, 900))
    large, small, late, unused = market.holds(200, 10, 50, 60)
    story.send("version 4 pays pro rata", bank, market.used(large, 20, 0), raw.take(small))
    story.send("and knows no time of use", alice, market.dated(story.now_ns, 1))
    story.rules_version = 5
    story.send("version 5", cast.operator, approved_upgrade(story.ledger_id, 5, cast.operator))
    story.send("the grant catches up", bank, market.used(large, 40, 0), market.used(large, 100))
    story.send("a hold is taken once", bank, *map(raw.take, (small, small, large)))
    story.send("extensions up to the cap", alice, raw.extend(small, 40), raw.extend(small, 40))
    story.now_ns += 20 * SECOND_NS
    closing = market.used(late, 25), raw.release(unused)
    story.send("closing is rolled back", bank, *closing, raw.take(late), atomic=True)
    story.send("expired holds are closed", bank, *closing, *closing, market.used(late, 50))


def keys(story: Story, cast: Cast, _: Market) -> None:
    alice, until_ns = cast.alice_key, story.now_ns + 20 * SECOND_NS
    symbol = b"FIFTH".ljust(16, b"\0")
    (other,) = story.send("another unit", cast.operator, raw.unit(cast.bank, symbol))
    added = story.key_record(raw.ADD, AGENT, cast.alice, scope=raw.SPEND, until_ns=until_ns)
    first, second = (
        raw.limit(raw.OF_KEY, raw.DAY, AGENT.public_key, x, 9) for x in (other, cast.usd)
    )
    payment = raw.transfer(cast.alice_usd, cast.bob_usd, 5)
    story.send("a key with a limit in that unit", alice, added, first)
    story.send("spends in no other, and adds none", AGENT, payment, second)
    story.send("but its owner does", alice, second)
    story.send("it spends", AGENT, payment)
    story.now_ns = until_ns
    renewals = (
        story.key_record(raw.RENEW, AGENT, cast.alice, until_ns=until_ns + x) for x in (0, 10**11)
    )
    story.send("it is renewed after its expiry", alice, *renewals)
    story.send("and keeps what it has spent", AGENT, payment)


def usage(story: Story, cast: Cast, market: Market) -> None:
    market.publish(2, supersedes=market.card)
    rise_ns = story.now_ns
    story.now_ns += 800 * SECOND_NS
    times_ns = (rise_ns - 1, rise_ns, story.now_ns + SECOND_NS, story.now_ns - 901 * SECOND_NS)
    records = [market.dated(at_ns, number) for number, at_ns in enumerate(times_ns, 1)]
    story.send("usage at its time's prices", cast.alice_key, *records, records[0])


def render() -> Json:
    """Returns the content of the file."""
    story = Story(GENESIS)
    cast = Cast(story)
    market = Market(story, cast)
    for chapter in (holds, keys, usage):
        chapter(story, cast, market)
    return story.content()
