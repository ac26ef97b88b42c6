"""A follower verifies each of the leader's blocks itself."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tallystick_core import block_header
from tests.node.backup_tools import SignedLog

from tallystick_node.consensus import block_check
from tallystick_node.consensus.actions import BlockJob, CheckBlocks
from tallystick_node.consensus.block_continuity import ChainTip
from tallystick_node.environment import THIS_MACHINE


@pytest.mark.parametrize("fault", [None, "signature", "sequence", "time", "upgrade"])
async def test_an_invalid_block_after_a_valid_one_is_reported(monkeypatch, fault):
    monkeypatch.setattr(block_check, "needs_state", lambda *_: True)
    log, reports = SignedLog(2), []
    first, second = log.blocks
    checker = block_check.BlockChecker(
        SimpleNamespace(genesis=log.genesis, ledger_id=log.genesis.ledger_id),
        threads=1,
        metrics=Mock(),
        on_checked=lambda ticket, bad: reports.append((ticket, bad and bad.job)),
        environment=THIS_MACHINE,
        is_unapproved_upgrade=lambda block: fault == "upgrade" and block == second,
    )
    time_ns = block_header(second).timestamp_ns
    tip = ChainTip(2 + (fault == "sequence"), time_ns + (fault == "time"), 3)
    job = BlockJob(2, second[:-1] + b"x" if fault == "signature" else second, tip)
    checker.put(CheckBlocks(7, (BlockJob(1, first, ChainTip(1, 0, 3)), job)))
    await checker.stop()
    assert (reports, checker.is_valid(job)) == ([(7, fault and job)], not fault)
