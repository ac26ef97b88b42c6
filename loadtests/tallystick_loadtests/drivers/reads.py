"""Load drivers that read: separate clients that ask for balances or history, and idle watchers.

Each client has its own connection and key. It reuses a read token for as long as the SDK does.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Final

from tallystick import SigningKey
from tallystick.limits import READ_TOKEN_REUSE_S
from tallystick.transport.nodes import GET_ACCOUNTS, LIST_RECORDS, WATCH_CHANGES
from tallystick_cluster.funded_principals import Party, Population
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.signing import read_token
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.drivers import Driver
from tallystick_loadtests.drivers.clients import TIMEOUT_S
from tallystick_loadtests.drivers.grpc_connection import GrpcConnection
from tallystick_loadtests.errors import InvalidRunError
from tallystick_loadtests.profiles import CLIENT_COUNT, PAGE_RECORDS, Profile
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer
from tallystick_proto.v1 import changes_pb2, ledger_pb2

_TOKEN_LIFETIME_NS: Final = 50_000_000_000
_HISTORY_ROW_BYTES: Final = 240


def _token(population: Population, party: Party, method: str, request: bytes) -> bytes:
    expires_at_ns = TimestampNs(time.time_ns() + _TOKEN_LIFETIME_NS)
    key = SigningKey(party.seed)
    return read_token.sign(key, population.ledger_id, method, request, expires_at_ns).encode()


@dataclass(slots=True)
class ReadsDriver:
    """Runs `CLIENT_COUNT` clients that each make one linearizable read at a time at the leader.

    `outcome.ok_records` counts the reads. `on_connected` is called before the first.
    """

    target: TargetCluster
    population: Population
    profile: Profile
    on_connected: Callable[[], None]
    outcome: Outcome = field(default_factory=Outcome)

    @property
    def _method(self) -> str:
        return GET_ACCOUNTS.path if self.profile is Profile.BALANCES else LIST_RECORDS.path

    async def run(self, pacer: Pacer) -> None:
        leader, ca_pem = self.target.endpoints[0], self.target.ca_pem
        with ExitStack() as stack:
            try:
                async with asyncio.timeout(pacer.seconds + TIMEOUT_S):
                    clients = []
                    for party in self.population.parties[:CLIENT_COUNT]:
                        connection = await GrpcConnection.open(
                            leader, ca_pem, is_unary=True, method=self._method
                        )
                        stack.callback(connection.end)
                        clients.append((connection, party))
                    self.on_connected()
                    pacer.start()
                    await asyncio.gather(*(self._read(*each, pacer) for each in clients))
            except OSError as error:
                raise InvalidRunError(f"invalid run: a read failed: {error!r}") from error
            self.outcome.elapsed_s = pacer.elapsed_s

    async def _read(self, connection: GrpcConnection, party: Party, pacer: Pacer) -> None:
        account = party.account_ids[0]
        request = ledger_pb2.GetAccountsRequest(ids=account).SerializeToString()
        if self.profile is Profile.HISTORY:
            page = ledger_pb2.ListRecordsRequest(account=account, page_size=PAGE_RECORDS)
            request = page.SerializeToString()
        token, renew_s = b"", 0.0
        while (turn := await pacer.next()) is not None:
            if turn[1] >= renew_s:
                token = _token(self.population, party, self._method, request)
                renew_s = turn[1] + READ_TOKEN_REUSE_S
            response = await connection.call(request, bytes, token)
            self.outcome.latencies_ms.append((time.perf_counter() - turn[1]) * 1000)
            if self._is_complete(response, account):
                self.outcome.ok_records += 1
            else:
                self.outcome.refused_records += 1

    def _is_complete(self, response: bytes, account: bytes) -> bool:
        if self.profile is Profile.BALANCES:
            return account in GET_ACCOUNTS.decode(response).rows
        return len(LIST_RECORDS.decode(response).records) == PAGE_RECORDS * _HISTORY_ROW_BYTES


@dataclass(slots=True)
class WatchedDriver:
    """Runs another driver while each of `watchers` follows all its accounts at the leader."""

    target: TargetCluster
    population: Population
    watchers: Sequence[Party]
    driver: Driver

    @property
    def outcome(self) -> Outcome:
        return self.driver.outcome

    async def run(self, pacer: Pacer) -> None:
        with ExitStack() as stack:
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    connections = [await self._watch(each, stack) for each in self.watchers]
            except OSError as error:
                raise InvalidRunError(f"invalid run: a watch failed: {error!r}") from error
            await self.driver.run(pacer)
            if any(each.is_closed for each in connections):
                raise InvalidRunError("invalid run: a watch ended early")

    async def _watch(self, party: Party, stack: ExitStack) -> GrpcConnection:
        """Opens a watch, and waits until it has delivered the accounts' history so far."""
        leader, method = self.target.endpoints[0], WATCH_CHANGES.path
        connection = await GrpcConnection.open(
            leader, self.target.ca_pem, is_unary=False, method=method
        )
        stack.callback(connection.end)
        request = changes_pb2.ListChangesRequest(accounts=party.accounts).SerializeToString()
        await connection.call(request, bytes, _token(self.population, party, method, request))
        return connection
