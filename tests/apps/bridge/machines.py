"""Ledgers and relayers as processes with separate clocks, and the network between them."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from tallystick import AsyncClient, Environment
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import kill_node, start_node, stop_nodes, wait_ready

# The SDK bypasses proxies for local nodes. Here it must use one, to allow partitions.
_AGENT = """
from tallystick.transport import grpc_channels
grpc_channels.is_this_machine = lambda address: False
from tallystick_cli import main
main()
"""


def _clock(ahead_s: int) -> dict[str, str]:
    return {"PYTHONPATH": str(Path(__file__).with_name("clock")), "CLOCK_AHEAD_S": str(ahead_s)}


@dataclass
class Cluster:
    layout: ClusterLayout
    ahead_s: int

    async def start(self) -> None:
        for node in self.layout.nodes:
            start_node(self.layout, node.raft_id, extra_env=_clock(self.ahead_s))
        await asyncio.to_thread(wait_ready, self.layout, 120)

    async def stop(self) -> None:
        await asyncio.to_thread(stop_nodes, self.layout)

    async def crash(self, *, leader: bool, away_s: float) -> None:
        leading = await asyncio.to_thread(wait_ready, self.layout, 120)
        victim = leading if leader else leading % len(self.layout.nodes) + 1
        await asyncio.to_thread(kill_node, self.layout, victim, signal.SIGKILL)
        await asyncio.sleep(away_s)
        start_node(self.layout, victim, extra_env=_clock(self.ahead_s))

    def client(self) -> AsyncClient:
        """Returns a client that signs as the operator and uses this ledger's clock."""
        layout = self.layout
        clock = replace(Environment(), now_ns=lambda: time.time_ns() + self.ahead_s * 10**9)
        return AsyncClient(
            layout.endpoints,
            layout.genesis,
            tls=layout.ca_pem,
            signer=layout.operator_key,
            surroundings=clock,
            read_deadline_s=60,
        )


class Network:
    """A proxy between relayers and nodes that can partition a cluster."""

    def __init__(self, clusters: list[Cluster]) -> None:
        self._clusters = {at: each for each in clusters for at in each.layout.endpoints}
        self.cut_off: Cluster | None = None
        self.url = ""

    async def open(self) -> None:
        self.server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.url = f"http://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def _accept(self, near: asyncio.StreamReader, back: asyncio.StreamWriter) -> None:
        async def pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            is_lost = False
            try:
                while data := await source.read(65_536):
                    is_lost |= self.cut_off is cluster
                    if not is_lost:
                        sink.write(data)
            finally:
                sink.close()

        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            address = (await near.readuntil(b"\r\n\r\n")).split()[1].decode()
            cluster = self._clusters[address]
            far, forth = await asyncio.open_connection(*address.split(":"))
            back.write(b"HTTP/1.0 200 OK\r\n\r\n")
            await asyncio.gather(pump(near, forth), pump(far, back))
        back.close()


@dataclass
class AgentProcess:
    """`tallystick bridge run`, on a machine with the clock of one of the ledgers."""

    file: Path
    near: Cluster
    network: Network | None = None
    process: subprocess.Popen | None = None

    def start(self) -> None:
        environment = os.environ | _clock(self.near.ahead_s)
        if self.network is not None:
            environment |= {"grpc_proxy": self.network.url, "no_grpc_proxy": ""}
        with self.file.with_suffix(".log").open("a") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-c", _AGENT, "bridge", "run", self.file],
                env=environment,
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        if self.process is not None:
            process, self.process = self.process, None
            assert process.poll() is None, self.file.with_suffix(".log").read_text()[-3_000:]
            process.kill()
            process.wait()
