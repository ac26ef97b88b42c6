"""`history --reference` lists what a job was charged, and not only what it reserved."""

import json
import time
from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import Client, SigningKey

__all__ = ["cluster", "market", "run"]


@pytest.fixture
def job(market, tmp_path):  # noqa: ARG001 - the market has the accounts
    """Two holds of alice for bob, whose records alternate. The first has the reference."""
    with (
        Client.from_profile(tmp_path, key="alice") as alice,
        Client.from_profile(tmp_path, key="bob") as bob,
    ):
        own, other = (alice.holds.reserve("till", "shop", 900, reference=x) for x in ("job", "x"))
        since = str(time.time_ns())
        sequences = [own.receipt.sequence]
        for amount in (100, 300):
            sequences.append(bob.holds.capture(own.id, amount, final=amount == 300).sequence)
            bob.holds.capture(other.id, amount + 1)
        yield SimpleNamespace(alice=alice, bob=bob, hold=own.id, sequences=sequences, since=since)


def listed(run, *options, account="till", reference="job"):
    return run("history", account, "--reference", reference, "--json", *options).json["records"]


def sequences(run, *options, **more):
    return [each["sequence"] for each in listed(run, *options, **more)]


def test_a_holds_captures_are_found_with_any_other_option(job, run):
    reserve, first, second = job.sequences
    assert sequences(run) == sequences(run, account="shop") == [second, first, reserve]
    assert sequences(run, reference=job.hold.hex()) == [second, first, reserve]
    assert sequences(run, "--oldest", "-n", "2") == [reserve, first]
    assert sequences(run, "-n", "1") == [second]
    assert sequences(run, "--kind", "capture") == [second, first]
    assert sequences(run, "--since", job.since) == [second, first]
    assert sequences(run, "--until", job.since) == [reserve]
    assert sequences(run, reference="none") == []


def test_an_expiry_is_listed_without_the_record_that_it_precedes(job, run, cluster):
    hold = job.alice.holds.reserve("till", "shop", 7, reference="short", expires_in_s=9)
    since = str(time.time_ns())
    cluster.ledger.clock = lambda: time.time_ns() + 10 * 10**9
    job.alice.payments.transfer("till", "shop", 5)
    for options in (["-n", "1"], ["--since", since]):
        (expiry,) = listed(run, *options, reference="short")
        effects = [(each["cause"], each["origin"]) for each in expiry["effects"]]
        assert (expiry["kind"], effects) == (None, [("EXPIRY", hold.id.hex())])


def test_a_channels_later_records_are_found(job, run):
    key = SigningKey(bytes(range(32)))
    channel = job.alice.channels.open("till", "shop", 50, key, add_key=True, reference="stream")
    job.bob.channels.close(channel.id)
    assert [each["kind"] for each in listed(run, reference="stream")] == [
        "CHANNEL_CLOSE",
        "CHANNEL",
    ]


def test_following_finds_the_captures_of_earlier_and_later_holds(job, run, monkeypatch):
    earlier, paid = job.alice.holds.reserve("till", "shop", 9, reference="job"), []
    start = earlier.receipt.sequence + 1

    def watch(history, account, **options):
        """Stands for the stream, with records that arrive after the first pass."""
        later = [job.alice.holds.reserve("till", "shop", 9, reference=x) for x in ("job", "x")]
        paid.extend(job.bob.holds.capture(each.id, 1).sequence for each in (earlier, *later))
        yield from (
            x for x in history(account, oldest_first=True, **options) if x.sequence >= start
        )

    monkeypatch.setattr(type(job.alice.history), "watch", watch)
    ran = run("history", "till", "--reference", "job", "--kind", "capture", "--follow", "--json")
    assert [json.loads(line)["sequence"] for line in ran.out.splitlines()] == paid[:2]
