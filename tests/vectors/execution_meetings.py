"""The part of `execution.json` about interactions between the rules of several features.

Hana is the payer, Jan and the bank are payees, and Ida is the sponsor.
"""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from tests.differential.builders import raw, raw_grants
from tests.vectors.execution_exchange import Counter
from tests.vectors.fixed import key

from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.time_zones import zone_id

if TYPE_CHECKING:
    from tests.vectors.execution_story import Cast, Story

SECOND_NS: Final = 1_000_000_000
DAY_S: Final = 86_400
MAXIMUM: Final = 100
# Computing shares of this needs products of more than 128 bits.
VAST: Final = 1 << 120


@dataclass
class _Place:
    """The parties' accounts in dollars and in a unit with very large amounts."""

    principal: bytes
    dollars: bytes
    vast: bytes


def meetings(story: "Story", cast: "Cast") -> None:
    """Debts with limits, grants with cards, and delegated keys with their signed records."""
    names = ("Hana", "Ida", "Jan")
    envelope_id = story.new_id()
    ids = [story.derived(cast.operator.public_key, envelope_id, index) for index in range(4)]
    records = [cast.principal_record(ids[at], key(name)) for at, name in enumerate(names)]
    records.append(raw.unit(ids[2], b"VAST".ljust(16, b"\0")))
    registers = story.envelope(cast.operator, *records, envelope_id=envelope_id)
    story.apply("an operator registers Hana, Ida and Jan, and a unit of Jan's", registers)
    units = (cast.usd, ids[3])
    hana, ida, jan = (
        _Place(
            principal, *story.send(f"accounts of {name}", key(name), *map(raw.open_account, units))
        )
        for name, principal in zip(names, ids, strict=False)
    )
    dollars = [raw.issue(cast.usd, one.dollars, 1_000) for one in (hana, ida)]
    story.send("money for two of them", cast.bank_key, *dollars)
    vast = [raw.issue(ids[3], one.vast, 4 * VAST) for one in (hana, ida)]
    story.send("and more of Jan's own", key("Jan"), *vast)
    _debts_within_limits(story, cast, hana)
    _earmarks(story, cast, (hana, ida, jan))
    _vast_grants(story, (hana, ida, jan))
    _agents(story, hana, jan)
    _clocks(story, cast, hana)


def _priced(
    story: "Story", cast: "Cast", payer: bytes, seconds: int, *regions: bytes, debt: int = 0
) -> bytes:
    expires_at_ns = story.now_ns + seconds * SECOND_NS
    flat = raw.reserve(payer, cast.bank_usd, MAXIMUM, expires_at_ns)
    overrun = raw.DEBT if debt else raw.REJECT
    model = cast.words[0]
    return raw.priced(flat, raw.terms(cast.card, model, (), regions, b"u" * 16, overrun, debt))


def _used(cast: "Cast", hold: bytes, quantity: int, region: bytes = raw.ZERO_ID) -> bytes:
    """Each unit above the first ten costs three."""
    usage = raw.usage([(cast.words[1], quantity)], region=region)
    return raw.used(raw.capture(hold, 3 * quantity), usage)


def _debts_within_limits(story: "Story", cast: "Cast", hana: _Place) -> None:
    """A limit counts a hold's worst case until it can no longer be charged."""
    hana_key, whole = key("Hana"), hana.dollars + bytes(16)
    total = (raw.OF_ACCOUNT, raw.TOTAL, whole, cast.usd)
    story.send("a limit, and a wider one", hana_key, raw.limit(*total, 300), raw.limit(*total, 400))
    reserve = _priced(story, cast, hana.dollars, 5, debt=60)
    (hold,) = story.send("a hold on debt", hana_key, reserve)
    expires_at_ns = story.state.holds[hold].expires_at_ns  # type: ignore[index]
    story.send("a part is charged", cast.bank_key, _used(cast, hold, 11))
    rest = 400 - 160
    pays = [raw.transfer(hana.dollars, cast.bob_usd, amount) for amount in (rest + 1, rest)]
    story.now_ns = expires_at_ns + SECOND_NS
    story.send("expired, and still counted", hana_key, *pays)
    story.now_ns = expires_at_ns + 20 * SECOND_NS
    freed = [raw.transfer(hana.dollars, cast.bob_usd, amount) for amount in (128, 127)]
    story.send("in the last nanosecond, too", hana_key, *freed)
    story.send("what cannot be charged any more counts no more", hana_key, *freed)
    story.send("without a limit", hana_key, raw.limit(*total, operation=raw.END))


def _earmarks(story: "Story", cast: "Cast", places: tuple[_Place, _Place, _Place]) -> None:
    """Grants restricted to a provider, to a model in a region, and to another model."""
    hana, ida, jan = places
    hana_key, ida_key = key("Hana"), key("Ida")
    model, meter, *_ = cast.words
    (region,) = story.send(
        "a region", key("who names a tier"), raw.name(b"region", raw.REGION_NAME)
    )
    listed = [raw_grants.id_list([one]) for one in (jan.principal, model, region, meter)]
    lists = story.send("lists of a provider, a model, a region, and no model", ida_key, *listed)
    until_ns = story.now_ns + 90 * SECOND_NS
    grant = partial(raw_grants.grant, ida.dollars, hana.principal, 100, until_ns)
    story.send(
        "grants for what they list",
        ida_key,
        grant(providers=lists[0]),
        grant(priority=1, models=lists[1], regions=lists[2], ratio=500_000),
        grant(priority=2, models=lists[3]),
    )
    flat = raw.reserve(hana.dollars, jan.dollars, 20, story.now_ns + 50 * SECOND_NS)
    to_jan, anywhere, there = story.send(
        "each hold has its grants",
        hana_key,
        flat,
        _priced(story, cast, hana.dollars, 50),
        _priced(story, cast, hana.dollars, 50, region),
    )
    story.send(
        "a share follows when it has a whole unit to pay",
        cast.bank_key,
        _used(cast, anywhere, 11),
        _used(cast, there, 11, region),
        _used(cast, there, 11),
        raw.release(anywhere),
        raw.release(there),
    )
    story.send("all of it", key("Jan"), raw.capture(to_jan, 20), raw.release(to_jan))
    half = raw_grants.grant(ida.dollars, jan.principal, 9, until_ns, ratio=500_000)
    story.send("half of what Jan pays", ida_key, half)
    back = raw.reserve(jan.dollars, cast.bob_usd, 9, story.now_ns + 50 * SECOND_NS)
    (odd,) = story.send("Jan pays Bob", key("Jan"), back)
    captured = [raw.capture(odd, amount) for amount in (1, 2, 3, 9)]
    story.send("one by one", cast.bob_key, *captured, raw.release(odd))

    def metered(*where: bytes) -> bytes:
        used = raw.usage([(meter, 12)], raw.ZERO_ID, *where)
        return raw.meter(hana.dollars, cast.bank_usd, 36, raw.metered(cast.card, model, used))

    story.send("a grant pays of a METER", hana_key, metered(region), metered())


def _vast_grants(story: "Story", places: tuple[_Place, _Place, _Place]) -> None:
    """Shares whose intermediate products exceed 128 bits are still rounded down correctly."""
    hana, ida, jan = places
    until_ns = story.now_ns + 90 * SECOND_NS
    share = raw_grants.grant(ida.vast, hana.principal, VAST, until_ns, ratio=333_333)
    story.send("a vast grant", key("Ida"), share)
    reserve = raw.reserve(hana.vast, jan.vast, VAST - 1, story.now_ns + 50 * SECOND_NS)
    (hold,) = story.send("a vast hold", key("Hana"), reserve)
    captured = [raw.capture(hold, amount) for amount in (VAST // 7, VAST // 3)]
    story.send("in vast steps", key("Jan"), *captured, raw.release(hold))


def _agents(story: "Story", hana: _Place, jan: _Place) -> None:
    """What delegated keys may do, before and after their parent keys end."""
    hana_key, jan_key = key("Hana"), key("Jan")
    agent, tool, vouchers = map(key, ("Hana's agent", "its tool", "Hana's vouchers"))
    till, meters = map(key, ("Jan's till", "Jan's meter"))
    until_ns = story.now_ns + 10 * SECOND_NS

    def added(new: SigningKey, whose: _Place, scope: int, until: int = 0) -> bytes:
        return story.key_record(raw.ADD, new, whose.principal, scope=scope, until_ns=until)

    story.send(
        "an agent, its tool, and a key for vouchers",
        hana_key,
        added(agent, hana, raw.SPEND, until_ns),
        added(tool, hana, raw.SPEND),
        added(vouchers, hana, raw.CHANNEL_SCOPE),
        raw.delegate(tool.public_key, agent.public_key),
    )
    keys = [added(till, jan, raw.SPEND), added(meters, jan, raw.METER_SCOPE)]
    story.send("keys of Jan's", jan_key, *keys)
    accounts = (hana.dollars, jan.dollars)
    made = [raw.channel(*accounts, deposit, vouchers.public_key, SECOND_NS) for deposit in (5, 6)]
    first, second = story.send("the tool opens channels", tool, *made)
    story.send("a key that spends closes what it pays", tool, raw.channel_close(first))
    story.send("not what it is paid by", till, raw.channel_close(second))
    story.send("that is for one that meters", meters, raw.channel_close(second))
    desk = Counter(story, tool, hana.vast, hana.dollars, jan.dollars, jan.vast)
    quote = desk.quote(1, life_ns=60 * SECOND_NS)
    story.send("a quote of the tool's", jan_key, desk.take(quote, 3, 7))
    pay = raw.transfer(hana.dollars, jan.dollars, 1)
    story.now_ns = max(story.now_ns, until_ns)
    story.send("the tool is over with the agent", tool, pay)
    story.send("so is what it has signed", jan_key, desk.take(quote, 3, 7))
    revoked = story.key_record(raw.REVOKE, agent, hana.principal)
    story.send("the agent is revoked", hana_key, revoked)
    story.send("the tool learns why", tool, pay)


def _clocks(story: "Story", cast: "Cast", hana: _Place) -> None:
    """A day that ends with a different UTC offset than it began with."""
    second, name = story.now_ns // SECOND_NS, "Europe/Paris"
    offset_s = DAY_S - second % DAY_S - 7_200  # midnight is in two hours; clocks go an hour ahead
    ahead = [((second + 600) * SECOND_NS, offset_s + 3_600)]
    bounds_ns = (second - DAY_S) * SECOND_NS, (second + 9 * DAY_S) * SECOND_NS
    story.send("a zone", cast.operator, raw.zone(name.encode(), 1, *bounds_ns, offset_s, ahead))
    whole = hana.dollars + bytes(16)
    zone = zone_id(story.ledger_id, name)
    story.send(
        "a limit by the day",
        key("Hana"),
        raw.limit(raw.OF_ACCOUNT, raw.DAY, whole, cast.usd, 10, zone_id=zone),
        raw.transfer(hana.dollars, cast.bob_usd, 10),
    )
    pay = raw.transfer(hana.dollars, cast.bob_usd, 1)
    story.now_ns = (second + 3_600) * SECOND_NS - 1
    story.send("an hour later it is nearly over", key("Hana"), pay)
    story.send("now it is", key("Hana"), pay)
