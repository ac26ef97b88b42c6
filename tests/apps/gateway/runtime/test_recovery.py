"""Gateway startup with a journal, with open holds, and with neither."""

import asyncio
import fcntl
import os
import shutil
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.apps.gateway.conftest import INPUT, OUTPUT, Place
from tests.apps.gateway.waiting import until

from tallystick import ArchiveUnavailable, CaptureSource, ConfigurationError, HoldId, Meter, Usage
from tallystick_gateway import Gateway
from tallystick_gateway.billing import hold_journal, past_captures
from tallystick_gateway.billing.hold_journal import Journal, OpenHold, RecordedUsage
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.billing.pricing import pricing_from_card
from tallystick_gateway.problems.errors import JournalFull

HOLDS = [HoldId(bytes([number]) * 16) for number in range(4)]
USED = RecordedUsage(Usage({Meter.INPUT: 5, Meter.OUTPUT: 7}), CaptureSource.GATEWAY_COUNTED)


def begun(path: Path) -> Journal:
    journal = Journal(path)
    journal.compact()
    return journal


def test_journal_persists_open_holds(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    journal = begun(path)
    assert journal.is_new
    for number, hold in enumerate(HOLDS):
        journal.add(hold, OpenHold(number, "ab" * number))
    journal.record(HOLDS[0], RecordedUsage(Usage({Meter.INPUT: 5})))
    journal.record(HOLDS[0], USED)
    journal.remove(HOLDS[1])
    journal.remove(HOLDS[1])
    again = Journal(path)  # the first one was killed
    assert not again.is_new
    assert again.open_holds == {
        HOLDS[0]: OpenHold(0, "", USED),
        HOLDS[2]: OpenHold(2, "abab"),
        HOLDS[3]: OpenHold(3, "ababab"),
    }
    assert path.stat().st_mode & 0o077 == 0


def test_truncated_last_journal_line_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    begun(path).add(HOLDS[0], OpenHold(5))
    whole = path.read_text()
    for length in range(len(whole.splitlines()[0]) + 1, len(whole)):
        path.write_text(whole[:length])
        assert Journal(path).open_holds == {}
    path.write_text(whole)
    assert Journal(path).open_holds == {HOLDS[0]: OpenHold(5)}


@pytest.mark.parametrize("line", ["open", "used xx 1", f"used {'00' * 16} 1 1", "sold 00", ""])
def test_corrupt_journal_line_prevents_startup(tmp_path: Path, line: str) -> None:
    path = tmp_path / "journal"
    begun(path)
    path.write_text(f"{path.read_text()}{line}\n")
    with pytest.raises(ConfigurationError, match="Line 2 of"):
        Journal(path)


def test_journal_is_compacted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tallystick_gateway.limits.JOURNAL_BYTES", 2_000)
    journal = begun(tmp_path / "journal")
    for hold in HOLDS * 25:
        journal.add(hold, OpenHold(1))
        journal.record(hold, USED)
        if hold != HOLDS[3]:
            journal.remove(hold)
        assert (tmp_path / "journal").stat().st_size < 3_000
    assert Journal(tmp_path / "journal").open_holds == {HOLDS[3]: OpenHold(1, "", USED)}


def test_full_disk_leaves_no_partial_journal_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal, write = begun(tmp_path / "journal"), os.write

    def write_half(file: int, data: bytes) -> int:
        if len(data) < 20:
            raise OSError(28, "No space left on device")
        return write(file, data[:-10])

    monkeypatch.setattr(os, "write", write_half)
    with pytest.raises(JournalFull, match="No space"):
        journal.add(HOLDS[0], OpenHold(1, "ab"))
    assert not journal.is_writable()
    monkeypatch.setattr(os, "write", lambda file, data: write(file, data[:20]))
    journal.add(HOLDS[1], OpenHold(2))
    assert journal.is_writable()
    journal.add(HOLDS[1], OpenHold(2, "ab"))
    assert Journal(tmp_path / "journal").open_holds == {HOLDS[1]: OpenHold(2, "ab")}


@pytest.mark.parametrize("error", [OSError(), ConfigurationError("Full.")])
def test_a_start_on_a_full_disk_continues_after_the_last_whole_line(tmp_path, monkeypatch, error):
    path = tmp_path / "journal"
    begun(path).add(HOLDS[0], OpenHold(1))
    path.write_text(path.read_text() + "done 0")
    monkeypatch.setattr(hold_journal, "write_text", Mock(side_effect=error))
    begun(path).add(HOLDS[1], OpenHold(2))
    assert Journal(path).open_holds == {HOLDS[0]: OpenHold(1), HOLDS[1]: OpenHold(2)}


@pytest.mark.parametrize("content", [b"", b"\xff", b"tallystick-gateway-journal 4\n"])
def test_an_unknown_file_is_not_taken_for_an_empty_journal(tmp_path, content):
    (tmp_path / "journal").write_bytes(content)
    for path in (tmp_path / "journal", tmp_path):
        with pytest.raises(ConfigurationError):
            Journal(path)


def test_journal_keeps_working_if_compaction_runs_out_of_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("tallystick_gateway.limits.JOURNAL_BYTES", 200)
    journal = begun(tmp_path / "journal")
    with monkeypatch.context() as meanwhile:
        meanwhile.setattr("tallystick_gateway.billing.hold_journal.write_text", is_full)
        for hold in HOLDS * 3:
            journal.add(hold, OpenHold(1))
            journal.remove(hold)
        journal.add(HOLDS[0], OpenHold(1))
    assert Journal(tmp_path / "journal").open_holds == {HOLDS[0]: OpenHold(1)}


def test_a_record_succeeds_if_the_compacted_journal_cannot_be_reopened(tmp_path, monkeypatch):
    monkeypatch.setattr("tallystick_gateway.limits.JOURNAL_BYTES", 0)
    journal = begun(tmp_path / "journal")
    journal.add(HOLDS[0], OpenHold(1))
    failing = vars(os) | {"open": Mock(side_effect=OSError(24, "Too many open files"))}
    monkeypatch.setattr(hold_journal, "os", SimpleNamespace(**failing))
    journal.record(HOLDS[0], USED)
    assert Journal(tmp_path / "journal").open_holds == {HOLDS[0]: OpenHold(1, "", USED)}
    assert not journal.is_writable()


def test_compaction_releases_the_replaced_file(tmp_path):
    journal = begun(tmp_path / "journal")
    fcntl.flock(journal._file, fcntl.LOCK_EX)  # held until that descriptor is closed
    with (tmp_path / "journal").open() as replaced:
        journal.compact()
        fcntl.flock(replaced, fcntl.LOCK_EX | fcntl.LOCK_NB)


async def hold(place: Place, expires_in_s: int = 900) -> HoldId:
    """Creates a hold for the gateway's account, as if left by a killed process."""
    market = place.market
    assert place.card is not None
    card = await market.client.cards.read(place.card)
    assert card is not None
    made = await market.client.holds.reserve(
        market.payer_account,
        market.payee_account,
        500,
        terms=pricing_from_card(card, "m-small", time.time_ns).terms,
        expires_in_s=expires_in_s,
    )
    return made.id


async def test_startup_settles_holds_left_by_the_previous_process(place: Place) -> None:
    used, unused, unnoted = [await hold(place) for _ in range(3)]
    journal = begun(place.directory / "journal")
    journal.add(used, OpenHold())
    journal.record(used, RecordedUsage(Usage({Meter.INPUT: 7, Meter.OUTPUT: 3})))
    journal.add(unused, OpenHold())
    journal.add(HOLDS[0], OpenHold())  # the ledger has never seen it
    journal.close()
    assert place.held == 1_500
    async with Gateway(place.settings()):
        await until(lambda: place.held == 0)
    assert place.earned == 7 * INPUT + 3 * OUTPUT
    assert Journal(place.directory / "journal").open_holds == {}
    assert unnoted


async def test_open_holds_without_a_journal_prevent_startup(place: Place) -> None:
    await hold(place)
    with pytest.raises(ConfigurationError, match="journal is missing, but its account has 1 open"):
        await Gateway(place.settings()).__aenter__()
    with pytest.raises(ConfigurationError, match="journal is missing"):  # not only the first time
        await Gateway(place.settings()).__aenter__()
    async with Gateway(place.settings(), releases_strangers=True):
        await until(lambda: place.held == 0)


@pytest.mark.thorough
async def test_second_gateway_in_the_same_directory_is_rejected(place: Place) -> None:
    async with Gateway(place.settings()):
        with pytest.raises(ConfigurationError, match="Another gateway is already running"):
            await Gateway(place.settings()).__aenter__()
    async with Gateway(place.settings()):
        pass


@pytest.mark.thorough
async def test_gateway_refuses_to_start_from_a_copied_directory(
    place: Place, tmp_path: Path
) -> None:
    """Both gateways would share one account and end each other's holds."""
    place.model.stops_at = 2
    copy = tmp_path / "copy"
    async with Gateway(place.settings()) as gateway, place.client(gateway) as client:
        hello = [{"role": "user", "content": "Hello!"}]
        asking = asyncio.create_task(
            client.chat.completions.create(model="m-small", messages=hello)
        )
        await until(lambda: place.model.sent == 2)
        shutil.copytree(place.directory, copy)
        with pytest.raises(ConfigurationError, match="copied") as caught:
            await Gateway(place.settings(directory=copy)).__aenter__()
        assert "--release" in caught.value.advice
        place.model.goes_on.set()
        await asking
    assert place.charged[0][1] == 5
    for releases in (True, False):  # moved, so no other gateway uses the account
        async with Gateway(place.settings(directory=copy), releases_strangers=releases):
            pass


def test_a_journal_of_the_first_version_is_read(tmp_path: Path) -> None:
    hold = HOLDS[1].hex()
    lines = f"tallystick-gateway-journal 1\nopen {hold} 5 abcd\nused {hold} input=5,output=7 2\n"
    (tmp_path / "journal").write_text(lines)
    for _ in range(2):  # before and after it is rewritten
        assert begun(tmp_path / "journal").open_holds == {HOLDS[1]: OpenHold(5, "abcd", USED)}


def test_a_quote_is_journaled_once(tmp_path: Path) -> None:
    journal = begun(tmp_path / "journal")
    for hold in HOLDS:
        journal.add(hold, OpenHold(1, "abcdef"))
    assert (tmp_path / "journal").read_text().count("abcdef") == 1
    assert Journal(tmp_path / "journal").open_holds == dict.fromkeys(HOLDS, OpenHold(1, "abcdef"))


async def test_startup_on_a_full_disk_charges_only_outstanding_usage(
    place: Place, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def is_full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    journal, usage = begun(place.directory / "journal"), Usage({Meter.INPUT: 7})
    charged, uncharged = await hold(place), await hold(place)
    for each in (charged, uncharged):
        journal.add(each, OpenHold())
        journal.record(each, RecordedUsage(usage))
    journal.close()
    await place.market.client.holds.capture_usage(
        charged, usage, final=True, signer=place.market.payee
    )
    monkeypatch.setattr("tallystick_gateway.billing.hold_journal.write_text", is_full)
    async with Gateway(place.settings()):
        await until(lambda: place.held == 0)
    assert place.earned == 2 * 7 * INPUT
    assert "not charged" not in caplog.text


def test_the_fast_path_journals_the_same_usage(tmp_path: Path) -> None:
    journal = begun(tmp_path / "journal")
    for hold in HOLDS[:2]:
        journal.add(hold, OpenHold())
    journal.record(HOLDS[0], USED)
    journal.record(HOLDS[1], RecordedUsage(Usage({Meter.INPUT: 5, Meter.OUTPUT: 1})))
    journal.record_more(HOLDS[1], 2)
    journal.compact()
    assert Journal(tmp_path / "journal").open_holds == journal.open_holds
    journal.record_more(HOLDS[1], 6)
    for each in (journal, Journal(tmp_path / "journal")):
        assert [entry.used for entry in each.open_holds.values()] == [USED, USED]


async def test_a_pruned_hold_is_uncharged_only_if_the_history_has_no_capture(
    place, monkeypatch, caplog
):
    journal, client = begun(place.directory / "journal"), place.market.client
    *charged, uncharged = holds = [await hold(place) for _ in range(3)]
    for each in holds:
        journal.add(each, OpenHold(client.now_ns() + 15 * 10**9))
        journal.record(each, USED)
    journal.close()
    for each in charged:
        await client.holds.capture_usage(each, USED.usage, final=True, signer=place.market.payee)
    for _ in range(2):  # the open hold expires, and is then pruned
        place.pass_time(4_000)
        await client.holds.release(await hold(place), signer=place.market.payee)
    assert await client.holds.get(holds) == [None] * 3
    read, searches = type(client.history).page, []

    async def fails_once(history, account, **options):
        searches.append(account)
        if len(searches) == 1:
            raise ArchiveUnavailable("unreachable")
        return await read(history, account, **options)

    monkeypatch.setattr(type(client.history), "page", fails_once)
    monkeypatch.setattr("tallystick_gateway.limits.LONGEST_PAUSE_S", 0.01)
    async with Gateway(place.settings(), environment=place.market.surroundings):
        await until(lambda: not Journal(place.directory / "journal").open_holds)
    assert [each for each in holds if f"{each.hex()} was not charged" in caplog.text] == [uncharged]
    assert len(searches) == 2


async def pass_hours(place, count):
    """Makes a record each hour, at which the ledger expires and prunes holds."""
    for _ in range(count):
        place.pass_time(3_601)
        await capture(place, await hold(place))


async def capture(place, made):
    market = place.market
    await market.client.holds.capture_usage(made, USED.usage, final=True, signer=market.payee)


async def journaled_hold(place, expires_in_s=900):
    journal, made = begun(place.directory / "journal"), await hold(place, expires_in_s)
    journal.add(made, OpenHold(place.market.client.now_ns()))
    journal.record(made, USED)
    journal.close()
    return made


async def is_listed_as_uncharged(place, made, caplog):
    assert await place.market.client.holds.get([made]) == [None]
    async with Gateway(place.settings(), environment=place.market.surroundings):
        await until(lambda: not Journal(place.directory / "journal").open_holds)
    return f"{made.hex()} was not charged" in caplog.text


@pytest.mark.parametrize("is_extended", [False, True])
async def test_a_late_capture_of_a_long_hold_is_found(place, caplog, is_extended):
    made = await journaled_hold(place, 900 if is_extended else 7_000)
    if is_extended:
        await place.market.client.holds.extend(made, 0, expires_in_s=7_000)
    await pass_hours(place, 2)
    await capture(place, made)
    await pass_hours(place, 2)
    assert not await is_listed_as_uncharged(place, made, caplog)


@pytest.mark.parametrize(("is_lost", "pages"), [(False, 4), (True, 1)])
async def test_the_search_ends_at_the_last_possible_capture_or_at_lost_history(
    place, caplog, monkeypatch, is_lost, pages
):
    made, history = await journaled_hold(place), type(place.market.client.history)
    await pass_hours(place, 5)
    read, requests, lost = history.page, [], ArchiveUnavailable("lost")
    lost.retryable = False

    async def page(*arguments, **options):
        requests.append(options)
        if is_lost:
            raise lost
        return await read(*arguments, **options)

    monkeypatch.setattr(history, "page", page)
    monkeypatch.setattr(past_captures, "_PAGE_RECORDS", 1)
    assert await is_listed_as_uncharged(place, made, caplog)
    assert (len(requests), "could not be ruled out" in caplog.text) == (pages, is_lost)


async def test_the_search_for_past_captures_lasts_as_long_as_the_longest_hold(place):
    long, _ = await journaled_hold(place, 7_000), await journaled_hold(place)
    await pass_hours(place, 2)
    await capture(place, long)
    await pass_hours(place, 2)
    market = place.market
    past = past_captures.PastCaptures(market.client, Journal(place.directory / "journal"))
    assert await past.was_captured(long, Payee(market.payee_account, market.payee))
