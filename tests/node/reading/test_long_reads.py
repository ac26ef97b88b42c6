"""Reads that may scan many rows run on threads with fair queuing between callers."""

import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest
from tests.node.access_tools import world_in

from tallystick_ledger.state_rows import Table
from tallystick_node import app
from tallystick_node.clients.access import RULES, TokenRequirement
from tallystick_node.limits import MAX_QUICK_ROWS
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

if TYPE_CHECKING:
    from google.protobuf.message import Message

# These read the log or files on their own threads, or only a few counters.
ELSEWHERE: Final = {
    "/tallystick.v1.Monitoring/GetQuotas",
    "/tallystick.v1.Idempotency/FindRecords",
    *("GetEnvelope", "ListRecords", "GetReceipt", "GetLabels"),
    *("ListReads", "ListOperatorActs", "GetOrders", "GetNames", "ListNames"),
    *("GetEpochSignature", "GetBlocks", "/tallystick.v1.Monitoring/ReportBackup"),
    *(f"/tallystick.v1.Changes/{x}" for x in ("GetPosition", "ListChanges", "WatchChanges")),
}


class Spied:
    """Wraps a kernel and records each call and whether it ran on the event loop."""

    def __init__(self, kernel: object, calls: list[tuple[str, bool]]) -> None:
        self._kernel, self._calls = kernel, calls
        self._loop_thread = threading.get_ident()

    def __getattr__(self, name: str) -> Callable[..., object]:
        def call(*arguments: object, **named: object) -> object:
            self._calls.append((name, threading.get_ident() == self._loop_thread))
            return getattr(self._kernel, name)(*arguments, **named)

        return call


def _spied(
    service: Callable[..., Any],
    calls: list[tuple[str, bool]],
    reads: object,
    authenticator: object,
    kernel: object,
    **arguments: Any,
) -> object:
    return service(reads, authenticator, Spied(kernel, calls), **arguments)


@pytest.mark.thorough
async def test_long_reads_run_off_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[tuple[str, bool]] = []
    for name in ("RowService", "MarketService"):
        monkeypatch.setattr(app, name, partial(_spied, getattr(app, name), calls))
    async with world_in(tmp_path / "cluster") as world:
        alice = world.alice
        many = alice.account * (MAX_QUICK_ROWS + 1)
        requests: dict[str, Message] = {
            "GetRows": pb.GetRowsRequest(table=Table.ACCOUNT, keys=many),
            "GetAccounts": pb.GetAccountsRequest(ids=many),
            "GetHolds": pb.GetHoldsRequest(ids=many, with_terms=True),
            "GetChannels": pb.GetChannelsRequest(ids=many),
            "GetCards": pb.GetCardsRequest(ids=many),
            "ListCards": pb.ListCardsRequest(),
            "ListPrices": pb.ListPricesRequest(card=bytes(16)),
            "GetNetting": pb.GetNettingRequest(unit=bytes(16)),
        } | {
            name: getattr(pb, f"{name}Request")(principal=alice.principal)
            for name in (
                *("GetLimits", "GetKeys", "GetMandates"),
                *("GetClaims", "GetDisputes", "GetGrants"),
            )
        }
        prefix = f"/{wire.SERVICE}/"
        reads = {path for path, rule in RULES.items() if rule.token is TokenRequirement.REQUIRED}
        assert {path.removeprefix(prefix) for path in reads} == requests.keys() | ELSEWHERE
        for name, request in requests.items():
            calls.clear()
            await world.read(name, request.SerializeToString(), alice.owner.key)
            assert calls, name
            assert not any(on_loop for _, on_loop in calls), (name, calls)
        calls.clear()
        few = pb.GetAccountsRequest(ids=alice.account).SerializeToString()
        await world.read("GetAccounts", few, alice.owner.key)
        assert calls == [("rows", True)], "a thread would cost more"
