"""ADR 0028's conditions for the whole ledger, and the reason that a node gives for each."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tallystick_node.archive import deletion_blockers as blockers
from tallystick_node.archive import deletion_room, node_archive
from tallystick_node.archive.deletion_decision import (
    Progress,
    Reason,
    Retention,
    first_fault,
    last_usable_epoch,
    member_blocker,
    reason_of_failure,
    why_no_step,
)
from tallystick_node.archive.deletion_room import daily_log_bytes, stored_share
from tallystick_node.archive.local_files import NoRoomError
from tallystick_node.epochs.boundaries import Summary
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.errors import ArchiveUnavailableError, HistoryLostError
from tallystick_node.object_store.storage import StorageError
from tallystick_node.storage.disk_space import UsageLevel

HOUR_NS = 3_600 * 10**9
NOW_NS = 1_000 * HOUR_NS
CURRENT = Progress(
    archived=9,
    signed=9,
    verified=9,
    archived_until_ns=NOW_NS,
    log_time_ns=NOW_NS,
    now_ns=NOW_NS,
    first_unarchived_ns=None,
    missing_epoch_ns=None,
    unsigned_s=61,
)
BEHIND = {"archived_until_ns": NOW_NS - HOUR_NS - 1}


def members(voters, learners=(), number=0):
    return SimpleNamespace(voters=frozenset(voters), learners=frozenset(learners), number=number)


def note(signers, newest, is_unanimous=False):
    signed = SimpleNamespace(signers=lambda _: {*signers}, is_unanimous=lambda _: is_unanimous)
    return SimpleNamespace(signed=signed, history=SimpleNamespace(newest=newest))


def wrapped(cause):
    error = ArchiveUnavailableError("it failed")
    error.__cause__ = cause
    return error


THREE, WITH_LEARNER = members({1, 2, 3}), members({1, 2, 3}, {4}, number=1)


@pytest.mark.parametrize(
    ("archives_note", "applied", "signers", "reason"),
    [
        (note({1, 2, 3}, THREE), THREE, {1, 2, 3}, ""),
        (note({1, 2}, THREE, is_unanimous=True), THREE, {1, 2, 3}, ""),
        (note({1, 2}, THREE), THREE, {1, 2, 3}, "no epoch has been signed by all voters"),
        (note({1, 2}, THREE, is_unanimous=True), THREE, {1, 2}, "node 3 has never signed an epoch"),
        (note({1, 2}, THREE), members({1, 2}, number=1), {1, 2}, ""),
        (note({1, 2, 3}, THREE), WITH_LEARNER, {1, 2, 3, 4}, "node 4 is a learner"),
        (note({1, 2, 3}, WITH_LEARNER), THREE, {1, 2, 3, 4}, "node 4 is a learner"),
    ],
)
def test_the_newest_known_members_decide(archives_note, applied, signers, reason):
    assert member_blocker(archives_note, applied, signers).partition(".")[0] == reason


@pytest.mark.parametrize(
    ("changes", "epoch"),
    [
        ({}, 9),
        ({"signed": 7}, 7),
        ({"verified": 6}, 6),
        ({"signed": 0}, None),
        ({"archived_until_ns": NOW_NS - HOUR_NS}, 9),
        (BEHIND, None),
        (BEHIND | {"first_unarchived_ns": NOW_NS}, None),
    ],
)
def test_a_step_needs_a_signed_and_verified_epoch_of_a_current_archive(changes, epoch):
    assert last_usable_epoch(replace(CURRENT, **changes)) == epoch


TWO_DAYS, NOT_AGREED = Retention(2, 2, 27 << 30), Retention(2, 97, 27 << 30)
LONG_AGO, LATELY = NOW_NS - HOUR_NS - 1, NOW_NS - HOUR_NS


@pytest.mark.parametrize(
    ("changes", "retention", "reason"),
    [
        ({}, NOT_AGREED, Reason(blockers.SHORT_LOGS_NOT_AGREED)),
        (
            BEHIND | {"first_unarchived_ns": LONG_AGO},
            NOT_AGREED,
            Reason(blockers.ARCHIVE_IS_BEHIND),
        ),
        (
            BEHIND | {"first_unarchived_ns": LATELY},
            TWO_DAYS,
            Reason("", blockers.ARCHIVE_LACKS_BLOCKS),
        ),
        ({"signed": 6}, NOT_AGREED, Reason(blockers.NO_SIGNED_EPOCH)),
        ({"signed": 6, "unsigned_s": 60}, TWO_DAYS, Reason("", blockers.CATCHING_UP)),
        ({"signed": 6, "verified": 8}, TWO_DAYS, Reason("", blockers.CATCHING_UP)),
        ({"missing_epoch_ns": LONG_AGO}, TWO_DAYS, Reason(blockers.EPOCH_IS_MISSING)),
        ({"missing_epoch_ns": LATELY}, TWO_DAYS, Reason("", blockers.EPOCH_IS_MISSING)),
    ],
)
def test_what_keeps_a_node_from_a_step(changes, retention, reason):
    assert why_no_step(replace(CURRENT, **changes), retention) == reason


@pytest.mark.parametrize(
    ("changes", "retention", "ending"),
    [
        (
            {"signed": 7},
            TWO_DAYS,
            "snapshot. The log grows by about 27.0 GiB a day. Enlarge the disk",
        ),
        ({}, Retention(9, 9, 3 << 19), "1.5 MiB a day. Enlarge the disk, or lower `keep_days`"),
        (
            {"now_ns": NOW_NS - 240 * HOUR_NS},
            Retention(2, 2, 5_000),
            "has caught up. The log grows by about 5 KiB a day. Enlarge the disk",
        ),
    ],
)
def test_only_a_full_node_says_that_no_step_is_due(changes, retention, ending):
    reason = why_no_step(replace(CURRENT, **changes), retention)
    said = reason.text(UsageLevel.FULL, step_fits=True)
    assert said.startswith("no step of deletion is due")
    assert said.endswith(ending)
    assert ("Log time is 10.0 days ahead" in said) == ("now_ns" in changes)
    assert reason.text(UsageLevel.LOW, step_fits=True) == ""


@pytest.mark.parametrize(
    ("fill", "step_fits", "said"),
    [
        (UsageLevel.LOW, True, "why"),
        (UsageLevel.FULL, True, "why"),
        (UsageLevel.OUT, True, f"why. {blockers.NO_ROOM_FOR_BLOCKS}"),
        (UsageLevel.OUT, False, f"why. {blockers.NO_ROOM_FOR_STEP}"),
    ],
)
def test_a_node_says_if_its_disk_is_too_full_for_the_cure(fill, step_fits, said):
    assert Reason("why").text(fill, step_fits=step_fits) == said


@pytest.mark.parametrize(
    ("error", "cause", "cure"),
    [
        (
            ArchiveUnavailableError("it failed"),
            DamagedFileError("x", "missing"),
            "Repair the archive",
        ),
        (HistoryLostError("it failed"), None, "Repair the archive"),
        (ArchiveUnavailableError("it failed"), StorageError(), "Check `url`"),
        (ArchiveUnavailableError("it failed"), PermissionError(), "Check `url`"),
        (ArchiveUnavailableError("it failed"), wrapped(DamagedFileError("x", "y")), "Repair"),
        (NoRoomError("it failed"), None, "Enlarge the disk"),
        (ValueError("it failed"), None, "The node retries"),
    ],
)
def test_a_failure_has_a_cure_and_comes_before_a_mere_wait(error, cause, cure):
    error.__cause__ = cause
    failure = reason_of_failure(error)
    assert failure.fault == "it failed"
    assert failure.if_full.startswith(f"it failed. {cure}")
    assert first_fault(Reason(if_full="wait"), failure) is first_fault(None, failure) is failure
    assert first_fault(Reason("a learner"), failure).fault == "a learner"


@pytest.mark.parametrize(
    ("records_by_epoch", "clock_day", "expected_records"),
    [
        ([(0, 7)], 0, 7),
        ([(1, 4), (1, 6), (2, 900), (3, 10), (4, 3)], 4, 10),
        ([(1, 10), (2, 10), (3, 40), (3, 30)], 3, 70),  # a surge
        ([(1, 10), (2, 10), (13, 40), (13, 30)], 9, 10),  # log time has paused for a week
        ([*((x, 900) for x in range(20)), *((x, 10) for x in range(20, 28))], 27, 10),
    ],
)
def test_the_growth_of_a_day(records_by_epoch, clock_day, expected_records):
    """Each epoch is given as its day and its number of records. The last has not ended."""
    ends = [Summary()]
    for day, count in records_by_epoch:
        ends.append(Summary(ends[-1].next_sequence + count, (24 * day + 12) * HOUR_NS))
    now_ns = (24 * clock_day + 12) * HOUR_NS
    assert daily_log_bytes(ends[1:-1], ends[-1], now_ns) == 128 * expected_records


def test_the_copies_show_how_well_the_log_compresses():
    kept = [Summary(1_001), Summary(1_501), Summary(2_001)]
    uncompressed = 1_000 * 128 + 20_000
    shares = [stored_share(kept, 20_000, x) for x in (uncompressed // 4, 2 * uncompressed, 0)]
    assert shares == [0.25, 1, 1]


@pytest.fixture
def archive(tmp_path):
    """A node with nine verified epochs of 100 records in 50 envelopes, which is 25,600 bytes."""
    clock = Mock(clock_ns=lambda: NOW_NS, monotonic_s=lambda: 0.0)
    made = node_archive.NodeArchive(
        Mock(directory=tmp_path), Mock(keep_days=100), Mock(), Mock(), clock
    )
    made._store = Mock(base=None, snapshot_bytes=0, tree_leaf_count=lambda: 450)
    made._store.sequence_of_time.return_value = 901
    made._reads = SimpleNamespace(log_time_ns=NOW_NS, next_sequence=901)
    summaries = [Summary(1 + 100 * x, x * HOUR_NS, 50 * x) for x in range(1, 10)]
    made.signer = Mock(summaries=summaries, snapshot_bytes=0, end_of_epoch_after=lambda _: None)
    made._signers, made._copy_for_move = lambda: {1, 2, 3}, Mock()
    return made


@pytest.mark.parametrize(
    ("applied", "signed", "log_ahead_ns", "lag_ns", "last_usable"),
    [
        (THREE, 7, 0, HOUR_NS, 7),
        (THREE, 12, 0, 0, 9),
        (THREE, 7, 0, HOUR_NS + 1, None),
        (WITH_LEARNER, 7, 0, 0, None),
        # The log ages by the node's clock, and not by log time.
        (THREE, 7, -48 * HOUR_NS, 0, 7),
        (THREE, 7, 60 * 24 * HOUR_NS, 0, 7),
    ],
)
def test_a_step_is_planned_only_if_nothing_blocks_it(
    archive, monkeypatch, applied, signed, log_ahead_ns, lag_ns, last_usable
):
    monkeypatch.setattr(node_archive.BaseMove, "plan", plan := Mock())
    log_time_ns = archive._reads.log_time_ns = NOW_NS + log_ahead_ns
    archive._read_manifest = lambda: (12, log_time_ns - lag_ns)
    found = note({1, 2, 3}, THREE)
    found.signed.number, found.members = signed, None
    step = archive._prepare_move(found, applied)
    if last_usable is None:
        assert isinstance(step, Reason)
        archive._copy_for_move.assert_not_called()
    else:
        assert step is plan.return_value
        assert plan.call_args.kwargs == {"signed": last_usable, "keep_days": 100, "now_ns": NOW_NS}


def test_the_nodes_own_copies_give_the_size_of_a_steps_files(archive, monkeypatch):
    """The copies of epochs 4 and 5 have a quarter of their log's size."""
    monkeypatch.setattr(deletion_room, "largest_step_bytes", lambda *_: 40_000)
    base = archive._store.base = SimpleNamespace(first_local=4, number=5)
    archive._copies = SimpleNamespace(log=SimpleNamespace(base=base), size_bytes=12_800)
    archive._files = SimpleNamespace(size_bytes={6: 3_000}.get)  # the next step's downloads
    archive._set_room_aside()
    archive._store.disk_space.set_aside_for_deletion.assert_called_once_with(47_000, 7_000)
