"""The parts of `execution.json` about holds for cross-ledger payments."""

from typing import TYPE_CHECKING

from tests.differential.builders import raw, raw_grants
from tests.differential.builders.raw_cross_ledger import bound, delivered, destination, returned
from tests.vectors.fixed import key

if TYPE_CHECKING:
    from tests.vectors.execution_story import Cast, Story


def too_early(story: "Story", cast: "Cast") -> None:
    """Before version 3 the bytes of destinations and reasons are reserved."""
    nobody, nothing = b"n" * 16, b"h" * 16
    reserve = raw.reserve(nobody, nothing, 1, story.now_ns)
    story.send(
        "no hold has a destination yet",
        cast.bank_key,
        bound(reserve),
        bound(raw.patched(reserve, 6, raw.u16(3))),
        bound(raw.patched(reserve, 6, raw.u16(1))),
        delivered(nothing, 1),
        delivered(nothing, 1, to=bytes(32)),
        returned(nothing, 1),
    )


def destinations(story: "Story", cast: "Cast") -> None:
    """Wanda pays a payee on another ledger through Victor, a relayer."""
    payer, agent = key("Wanda"), key("Victor")
    envelope_id = story.new_id()
    wanda, victor = (story.derived(cast.operator.public_key, envelope_id, at) for at in (0, 1))
    records = [cast.principal_record(wanda, payer), cast.principal_record(victor, agent)]
    story.apply(
        "Wanda and Victor", story.envelope(cast.operator, *records, envelope_id=envelope_id)
    )
    (purse,) = story.send("her account", payer, raw.open_account(cast.usd))
    till, pool = story.send("his accounts", agent, *[raw.open_account(cast.usd)] * 2)
    story.send("money", cast.bank_key, *(raw.issue(cast.usd, each, 300) for each in (purse, pool)))
    until_ns = story.now_ns + 15 * 10**9
    story.send("he gives her a grant", agent, raw_grants.grant(pool, wanda, 300, until_ns))

    flat = raw.reserve(purse, till, 100, until_ns)
    wrong = [bound(flat, destination(amount=0)), bound(flat, destination(bytes(16)))]
    small = bound(raw.reserve(purse, till, 10, until_ns))
    paid, back, left, plain, *_ = story.send(
        "which pays none of these", payer, *[bound(flat)] * 2, small, small, *wrong
    )
    story.send(
        "captured like any other, a hold proves no delivery",
        agent,
        raw.capture(plain, 4),
        delivered(plain, 10),
        raw.capture(plain, 9, flags=raw.FINAL),
        delivered(plain, 9),
    )
    story.send("she cannot extend them", payer, raw.extend(paid, 1))
    story.send(
        "he names the destination as she did, once and for all",
        agent,
        delivered(paid, 100, to=destination(amount=89)),
        delivered(paid, 100, flags=0),
        delivered(paid, 100, 0),
        delivered(paid, 100, to=bytes(32)),
        delivered(paid, 101),
    )
    story.send("all or nothing", agent, delivered(paid, 100, 6), raw.extend(paid, 1), atomic=True)
    done = delivered(paid, 100)
    story.send("he has paid there", agent, done, done, delivered(paid, 100, 8))
    story.send("he gives one back", agent, returned(back, 65_535), delivered(back, 100))
    story.now_ns += 15 * 10**9
    story.send("and comes too late for the last", agent, delivered(left, 10))
