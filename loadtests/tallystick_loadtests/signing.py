"""Generates and signs benchmark messages in advance, in worker processes.

Locust workers also call the per-profile functions directly to fill their pools.
"""

import math
import os
import random
import signal
from array import array
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context
from types import TracebackType
from typing import Final, Self

from tallystick_cluster.funded_principals import Population, fresh_id, sign_envelope
from tallystick_cluster.interrupts import ending_signals
from tallystick_ledger.encoding.bulk import transfers
from tallystick_ledger.limits import ID_BYTES, MAX_RECORDS, NONCE_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_loadtests.metered_workloads import (
    CALLS_PER_JOB,
    call_messages,
    hold_messages,
    usage_messages,
    voucher_messages,
)
from tallystick_loadtests.profiles import CLIENT_COUNT, CLIENT_PROFILES, PACKED_PER_MESSAGE, Profile

MAX_TRANSFER: Final = 1_000
MAX_PROCESSES: Final = 2
# Number of single-transfer messages that one worker job signs.
SINGLES_PER_JOB: Final = 1_000
INTERRUPTING: Final = (signal.SIGINT, *ending_signals())

Job = Callable[[int, Population], list[bytes]]


class Signers:
    def __init__(self) -> None:
        # Spawn instead of fork, because this process has gRPC threads.
        self._pool = ProcessPoolExecutor(
            min(MAX_PROCESSES, os.cpu_count() or 1),
            mp_context=get_context("spawn"),
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._pool.shutdown(cancel_futures=True)

    def prepare(
        self,
        profile: Profile,
        population: Population,
        count: int,
        progress: Callable[[int], None] = lambda _: None,
        *,
        first: int = 0,
    ) -> list[bytes]:
        """Signs `count` messages, calling `progress` with the number signed so far.

        Voucher amounts grow with the message number, so `first` must be at least the previous
        call's `first + count`.
        """
        job, jobs = _jobs(profile, count)
        seeds = [int.from_bytes(os.urandom(8), "little") for _ in range(jobs)]
        if profile is Profile.VOUCHERS:
            seeds = list(range(first, first + jobs))
        messages: list[bytes] = []
        with _signals_blocked():  # the processes start here
            batches = self._pool.map(job, seeds, [population] * jobs)
        for made in batches:
            messages += made
            progress(min(len(messages), count))
        del messages[count:]
        return messages


@contextmanager
def _signals_blocked() -> Iterator[None]:
    """Blocks interrupt signals, so that workers started inside the `with` block never get them.

    A terminal signals the whole process group, and a pool that loses a worker never shuts down.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTING)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _jobs(profile: Profile, count: int) -> tuple[Job, int]:
    """Returns the signing function for a profile and the number of calls needed."""
    whole: dict[Profile, Job] = {
        Profile.BULK: bulk_messages,
        Profile.PACKED: packed_messages,
        Profile.VOUCHERS: voucher_messages,
        Profile.HOLDS: hold_messages,
        Profile.USAGE: usage_messages,
    }
    if profile in whole:
        return whole[profile], count
    if profile is Profile.UNBATCHED:
        return call_messages, math.ceil(count / (2 * CALLS_PER_JOB))
    if profile in CLIENT_PROFILES:
        per_job = SINGLES_PER_JOB // CLIENT_COUNT * CLIENT_COUNT
        return partial(single_messages, count=per_job, in_turn=True), math.ceil(count / per_job)
    return single_messages, math.ceil(count / SINGLES_PER_JOB)


def bulk_messages(seed: int, population: Population) -> list[bytes]:
    """Returns one full envelope of random transfers among the first party's accounts."""
    generator = random.Random(seed)  # noqa: S311 - not a secret
    party = population.parties[0]
    ids = party.account_ids
    count = len(ids)
    debits = generator.choices(range(count), k=MAX_RECORDS)
    steps = generator.choices(range(1, count), k=MAX_RECORDS)
    records = transfers(
        b"".join([ids[debit] for debit in debits]),
        b"".join([ids[(debit + step) % count] for debit, step in zip(debits, steps, strict=True)]),
        array("Q", generator.choices(range(1, MAX_TRANSFER), k=MAX_RECORDS)),
        os.urandom(NONCE_BYTES * MAX_RECORDS),
    )
    return [sign_envelope(population.ledger_id, SigningKey(party.seed), fresh_id(), records)]


def packed_messages(seed: int, population: Population) -> list[bytes]:
    """Returns one message filled with single-transfer envelopes."""
    return [b"".join(single_messages(seed, population, PACKED_PER_MESSAGE))]


def single_messages(
    seed: int, population: Population, count: int = SINGLES_PER_JOB, *, in_turn: bool = False
) -> list[bytes]:
    """Returns `count` envelopes with one random transfer each.

    With `in_turn`, the parties pay one after the other.
    """
    generator = random.Random(seed)  # noqa: S311 - not a secret
    parties = population.parties
    keys = [SigningKey(party.seed) for party in parties]
    accounts = b"".join(party.accounts for party in parties)
    each = len(parties[0].accounts) // ID_BYTES
    total = each * len(parties)
    envelopes = []
    for number in range(count):
        debit = generator.randrange(total)
        if in_turn:
            debit = number % len(parties) * each + debit % each
        credit = (debit + generator.randrange(1, total)) % total
        record = transfers(
            accounts[debit * ID_BYTES : (debit + 1) * ID_BYTES],
            accounts[credit * ID_BYTES : (credit + 1) * ID_BYTES],
            array("Q", [generator.randrange(1, MAX_TRANSFER)]),
            os.urandom(NONCE_BYTES),
        )
        envelopes.append(
            sign_envelope(population.ledger_id, keys[debit // each], fresh_id(), record)
        )
    return envelopes
