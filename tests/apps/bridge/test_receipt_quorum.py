"""A relayer's receipt needs a majority of the voters, however many endpoints its profile lists."""

from unittest.mock import Mock

import pytest
from tests.client.resources.proof_nodes import RECEIPT, Teller, alone, asked, proof
from tests.ledger.receipt_samples import GENESIS, MINE

from tallystick.errors import ConnectionFailed
from tallystick_bridge import limits
from tallystick_bridge.http_server import _fetch_signed_receipt


def nodes(signing: int, endpoints: int) -> list[Teller]:
    return [Teller(alone(x + 1) if x < signing else None, proof(1)) for x in range(endpoints)]


@pytest.mark.parametrize(("signing", "endpoints"), [(2, 2), (2, 3), (2, 7), (3, 3)])
async def test_the_fallback_quorum_is_the_majority_of_the_membership(
    signing: int, endpoints: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ALL_NODES_S", 60 if signing == 3 else 0)
    route = Mock()
    async with asked(*nodes(signing, endpoints)) as client:
        route.target.ledger.client, route.target.account = client, MINE
        receipt = await _fetch_signed_receipt(route, RECEIPT.sequence)
    assert len(receipt.verify(GENESIS).cosigners) == signing


async def test_the_only_endpoint_is_no_majority() -> None:
    async with asked(*nodes(1, 1)) as client:
        with pytest.raises(ConnectionFailed, match="1 of 3 nodes signed the log, but 2"):
            await client.proofs.receipt(MINE, RECEIPT.sequence, majority_after_s=0)
