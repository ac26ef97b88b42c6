"""A node whose clock ran ahead keeps working, and never dates a block before its log."""

import time
from pathlib import Path

import pytest
from tests.node.access_tools import running_node

from tallystick import AsyncClient, SigningKey
from tallystick.environment import Environment

HOUR_NS = 3_600_000_000_000


def clock_ns() -> int:
    """Reads the system clock at the time of the call."""
    return time.time_ns()


async def test_payments_continue_after_fast_clock_is_corrected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    right_ns = time.time_ns
    async with running_node(tmp_path / "cluster") as (_, layout):
        client = AsyncClient(
            layout.endpoints,
            layout.genesis,
            tls=layout.ca_pem,
            signer=layout.operator_key,
            surroundings=Environment(clock_ns),
        )
        async with client:
            with monkeypatch.context() as wrong:
                wrong.setattr(time, "time_ns", lambda: right_ns() + HOUR_NS)
                early = await client.register_principal(SigningKey(b"\x01" * 32))
            assert early.receipt.timestamp_ns > right_ns() + HOUR_NS / 2
            for number in (2, 3):
                created = await client.register_principal(SigningKey(bytes([number]) * 32))
                assert created.receipt.timestamp_ns > early.receipt.timestamp_ns
