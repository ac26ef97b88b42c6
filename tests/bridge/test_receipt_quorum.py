"""A relayer's receipt needs a majority of the voters, however many endpoints its profile lists."""

from unittest.mock import AsyncMock, Mock

import pytest

from tallystick.errors import ConnectionFailed
from tallystick_bridge.http_server import _fetch_signed_receipt


@pytest.mark.parametrize("endpoints", [1, 3, 7])
async def test_the_fallback_quorum_is_the_majority_of_the_membership(endpoints: int) -> None:
    route = Mock()
    client = route.target.ledger.client
    client.endpoints, client.node_history.newest.majority = ("host:1",) * endpoints, 2
    client.proofs.receipt = AsyncMock(side_effect=[ConnectionFailed("one node is down"), "receipt"])
    assert await _fetch_signed_receipt(route, 7) == "receipt"
    assert client.proofs.receipt.call_args.kwargs == {"quorum": 2}
