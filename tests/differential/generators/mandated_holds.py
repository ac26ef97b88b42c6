"""Random RESERVE and EXTEND records of payees, under mandates; see `records`."""

from tests.differential.builders import raw
from tests.differential.builders.raw_mandated import mandated
from tests.differential.generators.draft import Draft, id_of
from tests.differential.generators.mandates import has_mandate, some_mandate
from tests.differential.generators.meters import id_of_mandate, under
from tests.differential.generators.prices import payee_of
from tests.differential.population import SECOND_NS

from tallystick_ledger.records import Scope


def may_hold(draft: Draft) -> bool:
    """Whether the signer can put money on hold under a mandate."""
    may_sign = draft.signer.scope in (Scope.OWNER, Scope.METER)
    return may_sign and draft.world.state.rules.mandates_hold and has_mandate(draft, of_payee=True)


def hold_mandated(draft: Draft) -> bytes:
    """Extends a hold or creates a new one, under a mandate."""
    world = draft.world
    known = [row.hold for row in world.state.mandated_holds]
    if known and world.chance(0.3):
        hold: bytes = world.pick(known)
        additional = world.pick((0, 1, 2, 5))
        later_ns = draft.about_ns + world.rng.randint(SECOND_NS, 15 * SECOND_NS)
        record = raw.extend(hold, additional, world.pick((0, later_ns)))
        return record if world.odd(0.1) else mandated(record)
    return _reserve(draft)


def _reserve(draft: Draft) -> bytes:
    world = draft.world
    given = some_mandate(draft, of_payee=True)
    payer, card = under(draft, given)
    card_id = world.new_id() if card is None else card.card
    lines = [line for line in world.state.price_lines if line.card == card_id]
    model: bytes = world.pick(lines).model if lines else world.new_id()
    maximum = world.pick((1, 2, 5))
    if given is not None and world.chance(0.5):
        rest = min(given.cap_each, given.cap - given.used)
        maximum = max(1, world.pick((rest, rest // 2, rest + 1)))
    overrun = world.pick((raw.REJECT, raw.CAP, raw.CAP))
    terms = raw.terms(card_id, model, overrun=overrun)
    if world.odd(0.05):
        terms = raw.terms(card_id, model, overrun=raw.DEBT, debt_limit=1)
    expires_at_ns = draft.about_ns + world.rng.randint(SECOND_NS, 10 * SECOND_NS)
    if given is not None and world.chance(0.2):
        expires_at_ns = given.expires_at_ns + world.pick((0, 1))
    payee = payee_of(draft, card, id_of(draft, payer))
    record = raw.reserve(id_of(draft, payer), payee, min(maximum, (1 << 128) - 1), expires_at_ns)
    world.fresh_holds.append(draft.own_id)
    return mandated(raw.priced(record, terms), id_of_mandate(draft, given))
