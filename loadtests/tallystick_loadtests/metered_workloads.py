"""Generates the messages for the `vouchers`, `holds`, `usage` and `unbatched` benchmark profiles.

| message | contents |
|---|---|
| vouchers | one payee's envelope of 8,190 VOUCHERs, each also signed by its channel's key |
| holds | 4,094 RESERVEs signed by a payer, and their final CAPTUREs signed by the payee |
| usage | 2,730 METERs of one payer, with trace requests priced by a payee's rate card |
| unbatched | one consumer's hold, or the provider's priced capture of it |

Vouchers are cumulative, but messages are signed in parallel processes. Each voucher message is
therefore derived from its number alone: the payees rotate, and a channel's voucher n is for between
n and n + 1 times `MAX_STEP`.
"""

import os
import random
import time
from array import array
from functools import cache
from typing import Final

from tallystick_cluster.funded_principals import Offers, Population, fresh_id, sign_envelope
from tallystick_demo.data import TRACE_ROWS, load_usage
from tallystick_ledger.encoding.bulk import captures, reserves, vouchers
from tallystick_ledger.ids import CardId, ChannelId, HoldId, NameId, TimestampNs
from tallystick_ledger.limits import (
    COMMITMENT_BYTES,
    ID_BYTES,
    MAX_RECORDS,
    NONCE_BYTES,
    SEED_BYTES,
)
from tallystick_ledger.records import Capture, CaptureSource, CardTerms, Meter, Reserve, ServedUsage
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.signing.vouchers import sign_voucher
from tallystick_loadtests.profiles import HELD_RECORDS, METER_RECORDS, PAYEES
from tallystick_loadtests.rate_card_setup import INPUT_PRICE, OUTPUT_PRICE

MAX_STEP: Final = 1_000
HOLDS_PER_MESSAGE: Final = HELD_RECORDS // 2
MAX_HELD: Final = 2_000
CALLS_PER_JOB: Final = 2_000
_HOLD_LIFE_NS: Final = 3_600_000_000_000


def voucher_messages(number: int, population: Population) -> list[bytes]:
    """Returns message `number` of the `vouchers` benchmark: a full envelope of vouchers for one
    payee.

    Messages must be sent in order of `number`, starting at 0. `population` must have channels.
    """
    generator = random.Random(number)  # noqa: S311 - not a secret
    payees = population.payees
    payee = payees[number % len(payees)]
    keys = [SigningKey(seed) for seed in _split_chunks(payee.channel_seeds, SEED_BYTES)]
    channels = [ChannelId(each) for each in _split_chunks(payee.channels, ID_BYTES)]
    turns = -(-MAX_RECORDS // len(channels))
    first = number // len(payees) * turns
    cumulatives = array(
        "Q",
        [
            (first + index // len(channels)) * MAX_STEP + generator.randrange(1, MAX_STEP)
            for index in range(MAX_RECORDS)
        ],
    )
    commitments = os.urandom(COMMITMENT_BYTES * MAX_RECORDS)
    named = (channels * turns)[:MAX_RECORDS]
    signatures = [
        sign_voucher(keys[index % len(keys)], population.ledger_id, channel, cumulative, commitment)
        for index, (channel, cumulative, commitment) in enumerate(
            zip(named, cumulatives, _split_chunks(commitments, COMMITMENT_BYTES), strict=True)
        )
    ]
    records = vouchers(b"".join(named), cumulatives, commitments, b"".join(signatures))
    return [sign_envelope(population.ledger_id, SigningKey(payee.seed), fresh_id(), records)]


def hold_messages(seed: int, population: Population) -> list[bytes]:
    """Returns one message with an envelope of holds and an envelope of their captures."""
    generator = random.Random(seed)  # noqa: S311 - not a secret
    payer = generator.choice(population.parties[:-PAYEES])
    payee = generator.choice(population.parties[-PAYEES:])
    count = HOLDS_PER_MESSAGE
    captured = generator.choices(range(1, MAX_HELD // 2), k=count)
    reserved = reserves(
        b"".join(generator.choices(payer.account_ids, k=count)),
        b"".join(generator.choices(payee.account_ids, k=count)),
        array("Q", [amount + generator.randrange(MAX_HELD // 2) for amount in captured]),
        array("Q", [time.time_ns() + _HOLD_LIFE_NS]) * count,
        os.urandom(NONCE_BYTES * count),
    )
    draft = payer.draft(population.ledger_id)
    draft.add_encoded(reserved)
    billed = captures(
        b"".join(map(draft.id_at, range(count))),
        array("Q", captured),
        CaptureSource.PROVIDER_REPORTED,
        os.urandom(NONCE_BYTES * count),
        final=True,
    )
    billing = payee.draft(population.ledger_id)
    billing.add_encoded(billed)
    return [draft.seal().envelope + billing.seal().envelope]


def usage_messages(seed: int, population: Population) -> list[bytes]:
    """Returns one full envelope of METER records, with token counts from Azure's LLM trace.

    Raises:
        ValueError: The population has no rate cards.
    """
    offers = population.offers
    if offers is None:
        raise ValueError("the usage profile requires published rate cards")
    generator = random.Random(seed)  # noqa: S311 - not a secret
    payer = generator.choice(population.parties[:-PAYEES])
    place = generator.randrange(PAYEES)
    payee = population.parties[-PAYEES:][place]
    card = CardId(_split_chunks(offers.cards, ID_BYTES)[place])
    records = b"".join(
        Meter(
            payer_account=generator.choice(payer.account_ids),
            payee_account=payee.account_ids[0],
            amount=INPUT_PRICE * tokens_in + OUTPUT_PRICE * tokens_out,
            card=card,
            model=NameId(offers.model),
            usage=build_usage(offers, tokens_in, tokens_out),
        ).encode(os.urandom(METER_RECORDS * NONCE_BYTES))
        for tokens_in, tokens_out in generator.choices(_trace(), k=MAX_RECORDS // METER_RECORDS)
    )
    return [sign_envelope(population.ledger_id, SigningKey(payer.seed), fresh_id(), records)]


def call_messages(seed: int, population: Population, count: int = CALLS_PER_JOB) -> list[bytes]:
    """Returns two messages for each of `count` calls from the trace: its hold, then its capture.

    The last party is the provider.

    Raises:
        ValueError: The population has no rate card.
    """
    offers = population.offers
    if offers is None:
        raise ValueError("the unbatched profile requires a published rate card")
    generator = random.Random(seed)  # noqa: S311 - not a secret
    *consumers, provider = population.parties
    terms = CardTerms(CardId(offers.cards), NameId(offers.model))
    expiry_ns, messages = TimestampNs(time.time_ns() + _HOLD_LIFE_NS), list[bytes]()
    for tokens_in, tokens_out in generator.choices(_trace(), k=count):
        consumer, cost = (
            generator.choice(consumers),
            INPUT_PRICE * tokens_in + OUTPUT_PRICE * tokens_out,
        )
        holding, billing = (each.draft(population.ledger_id) for each in (consumer, provider))
        accounts = consumer.account_ids[0], provider.account_ids[0]
        hold = HoldId(holding.add_creating(Reserve(*accounts, 2 * cost, expiry_ns, terms=terms)))
        usage = build_usage(offers, tokens_in, tokens_out)
        billing.add(Capture(hold, cost, CaptureSource.PROVIDER_REPORTED, final=True, usage=usage))
        messages += holding.seal().envelope, billing.seal().envelope
    return messages


@cache
def _trace() -> tuple[tuple[int, int], ...]:
    """Returns the input and output token counts of each request in the Azure trace."""
    usages = load_usage(TRACE_ROWS)
    return tuple((max(1, each.context_tokens), max(1, each.generated_tokens)) for each in usages)


def build_usage(offers: Offers, tokens_in: int, tokens_out: int) -> ServedUsage:
    lines = zip(offers.meters, (tokens_in, tokens_out), strict=True)
    return ServedUsage(lines=tuple(sorted((NameId(meter), count) for meter, count in lines)))


def _split_chunks(data: bytes, size: int) -> list[bytes]:
    return [data[at : at + size] for at in range(0, len(data), size)]
