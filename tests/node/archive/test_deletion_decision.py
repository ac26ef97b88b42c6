"""ADR 0028's conditions for the whole ledger, and the reason that a node gives for each."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tallystick_node.archive import deletion_blockers as blockers
from tallystick_node.archive.deletion_decision import (
    Progress,
    last_usable_epoch,
    member_blocker,
    why_no_step,
)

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
)
BEHIND = {"archived_until_ns": NOW_NS - HOUR_NS - 1}


def members(voters, learners=(), number=0):
    return SimpleNamespace(voters=frozenset(voters), learners=frozenset(learners), number=number)


def note(signers, newest, is_unanimous=False):
    signed = SimpleNamespace(signers=lambda _: {*signers}, is_unanimous=lambda _: is_unanimous)
    return SimpleNamespace(signed=signed, history=SimpleNamespace(newest=newest))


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


@pytest.mark.parametrize(
    ("changes", "awaits_short_logs", "fault"),
    [
        ({}, False, ""),
        ({}, True, blockers.SHORT_LOGS_NOT_AGREED),
        (BEHIND | {"first_unarchived_ns": NOW_NS - HOUR_NS - 1}, True, blockers.ARCHIVE_IS_BEHIND),
        (BEHIND | {"first_unarchived_ns": NOW_NS - HOUR_NS}, False, ""),
        ({"signed": 7}, False, ""),
        ({"signed": 6}, True, blockers.NO_SIGNED_EPOCH),
    ],
)
def test_the_fault_that_keeps_a_node_from_a_step(changes, awaits_short_logs, fault):
    progress = replace(CURRENT, **changes)
    assert why_no_step(progress, awaits_short_logs=awaits_short_logs) == fault
