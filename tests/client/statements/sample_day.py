"""One day of a shop with each kind of payment, in amounts that can be added up by hand."""

from dataclasses import replace

from tests.client.statements.calls import CARD, INPUT, SHOP, UNIT, Calls, an_id
from tests.client.statements.projections import ACME, BETA, KEY, LARGE, OTHER_KEY, SMALL

from tallystick.texts.timestamps import parse_instant
from tallystick_ledger import records
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.records import CaptureSource, ClaimOperation, CorrectionReason
from tallystick_ledger.results import Cause, Effect

NOON = parse_instant("2026-11-10T12:00")
# SUBSIDY is CITY's grant for ACME, and DISCOUNT is SHOP's for BETA. SAVINGS belongs to BETA.
SUBSIDY, DISCOUNT, CITY, SAVINGS, LAB, SHOP_EUR, EUR = map(an_id, range(50, 57))
TERMS = {ACME: (SMALL, KEY), BETA: (LARGE, OTHER_KEY)}  # the model and the end user


def moved(cause, debit, credit, amount, origin=NO_ID, **more):
    grant = next((each for each in (debit, credit) if each in {SUBSIDY, DISCOUNT}), NO_ID)
    return Effect(Cause[cause], 0, debit, credit, amount, origin, **{"grant": grant} | more)


def used(tokens):
    return records.ServedUsage(lines=((INPUT, tokens),))


class Day(Calls):
    """Each method adds a record, and returns its entry. `hold` and `payer` are the last call's."""

    hold, payer = an_id(99), ACME

    def add(self, record, *effects, **changes):
        self._add(NOON + 10 * self.sequence, record, effects)
        self.entries[-1] = replace(self.entries[-1], **changes)
        return self.entries[-1]

    def effect(self, *effects):
        return self.add(records.Release(self.hold), *effects, data=b"")

    def share(self, cause, amount, source=None, **more):
        return moved(cause, source or self.payer, SHOP, amount, self.hold, **more)

    def reserve(self, payer, own, subsidy=0):
        self.hold, self.payer, (model, key) = an_id(100 + self.sequence), payer, TERMS[payer]
        terms = records.CardTerms(CARD, model, end_user=key)
        pins = (self.share("PIN", own), self.share("PIN", subsidy, SUBSIDY)) if subsidy else ()
        record = records.Reserve(payer, SHOP, own + subsidy, 2**63, terms=terms)
        return self.add(record, *pins, made=self.hold)

    def capture(self, tokens, *effects, final=True, source=CaptureSource.PROVIDER_REPORTED):
        """The record's own amount is arbitrary, because only its effects say what was paid."""
        return self.add(records.Capture(self.hold, 1, source, final, usage=used(tokens)), *effects)

    def meter(self, payer, payee, shares, card=CARD):
        terms = sum(shares.values()), card, LARGE, used(30)
        effects = (moved("METER", x, payee, amount, card=card) for x, amount in shares.items())
        return self.add(records.Meter(payer, payee, *terms, end_user=OTHER_KEY), *effects)

    def give_back(self, payment, shares, payee=SHOP):
        record = records.Refund(payment.sequence, 1, next(iter(CorrectionReason)))
        return self.add(record, *(moved("REFUND", payee, *each) for each in shares.items()))

    def history(self, account):
        found, holds = [], {each.made for each in self.entries if account in each.data} - {b""}
        for entry in self.entries:
            own = tuple(x for x in entry.effects if account in (x.debit_account, x.credit_account))
            if account in entry.data or entry.data[8:24] in holds:
                found.append(replace(entry, effects=own))
            elif own and own[0].cause is Cause.GRANT_RETURN:
                found.append(replace(entry, effects=own, data=b"", conts=b""))
            elif own:
                found.append(replace(entry, effects=own))
        return found


def _sample_day():
    day = Day()
    share = day.share
    opened = day.reserve(ACME, 150)
    day.add(opened.record, code=Code.MALFORMED, conts=opened.conts[:128])
    plain = day.capture(10, share("CAPTURE", 100), share("RELEASE", 50))
    day.capture(999)  # a replay
    day.give_back(plain, {ACME: 7})
    day.reserve(BETA, 40)
    day.capture(4, share("CAPTURE", 40), source=CaptureSource.ESTIMATED)

    day.reserve(ACME, 90)  # in three parts, of which the second is free
    day.capture(2, share("CAPTURE", 20), final=False, source=CaptureSource.ESTIMATED)
    day.capture(3, final=False)
    day.capture(8, share("CAPTURE", 60), share("RELEASE", 10))

    day.add(records.Issue(UNIT, SHOP, 9_000))
    day.give_back(day.add(records.Transfer(ACME, SHOP, 1_000)), {ACME: 300})
    day.add(records.Transfer(LAB, SHOP, 21))
    day.add(records.Transfer(LAB, SHOP, 55), moved("EXCHANGE", SHOP_EUR, LAB, 50))
    day.give_back(day.meter(SHOP, LAB, {SHOP: 17}), {SHOP: 1}, LAB)

    day.effect(moved("GRANT", CITY, SUBSIDY, 600), moved("GRANT", SHOP, DISCOUNT, 500))
    discounted = day.meter(BETA, SHOP, {BETA: 270, DISCOUNT: 30})
    day.reserve(ACME, 120, subsidy=80)
    subsidized = day.capture(20, share("CAPTURE", 120), share("CAPTURE", 80, SUBSIDY))
    day.give_back(subsidized, {ACME: 6, SUBSIDY: 4})
    day.reserve(ACME, 9, subsidy=8)  # both grants end at its capture, so their pools get refunds
    ends = moved("GRANT_RETURN", DISCOUNT, SHOP, 468), moved("GRANT_RETURN", SUBSIDY, CITY, 516)
    last = day.capture(6, *ends, share("CAPTURE", 9), share("CAPTURE", 8, SUBSIDY))
    day.give_back(last, {CITY: 3})
    day.give_back(discounted, {BETA: 45, SHOP: 5})

    day.reserve(BETA, 25)  # expires, and is captured late
    day.capture(1, final=False)
    day.effect(share("EXPIRY", 25))
    day.capture(999)  # a replay
    day.capture(8, share("CAPTURE", 19, beyond=19))
    day.capture(10, share("CLAIM", 12, claim=day.hold))

    day.reserve(BETA, 11)  # overruns, and another account pays a part of the claim
    day.capture(50, share("CAPTURE", 13, beyond=2), share("CLAIM", 70, claim=day.hold))
    day.capture(999)  # a replay
    paying = records.PayClaim(ClaimOperation.PAY, day.hold, 35, SAVINGS)
    unrelated = moved("GRANT_RETURN", DISCOUNT, SHOP, 2)
    day.add(paying, unrelated, share("PAY_CLAIM", 35, SAVINGS, claim=day.hold))
    return day


DAY = _sample_day()
