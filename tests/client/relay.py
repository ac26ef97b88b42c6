"""A loopback relay that can silently drop connections, like a router or a sleeping laptop.

There is no FIN and no reset; data just stops. New connections still work. With several targets, it
is a round-robin load balancer.
"""

import asyncio
from itertools import cycle
from typing import Self


class Relay:
    def __init__(self, *targets: str) -> None:
        self._targets = cycle(each.rsplit(":", 1) for each in targets)
        self._age = 0
        self._pumps: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []
        self.connections = 0
        self.address = ""

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        port = self._server.sockets[0].getsockname()[1]
        self.address = f"127.0.0.1:{port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for pump in self._pumps:
            pump.cancel()
        await asyncio.gather(*self._pumps, return_exceptions=True)
        for writer in self._writers:
            writer.close()

    def forget(self) -> None:
        """Silently stops forwarding on all existing connections."""
        self._age += 1

    async def _accept(self, near: asyncio.StreamReader, back: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            far, forth = await asyncio.open_connection(*next(self._targets))
        except OSError:
            back.close()
            return
        self._writers += [back, forth]
        for source, sink in ((near, forth), (far, back)):
            pump = asyncio.create_task(self._pump(source, sink, self._age))
            self._pumps.add(pump)

    async def _pump(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, age: int
    ) -> None:
        try:
            while data := await source.read(65_536):
                if self._age != age:
                    return  # without notifying either side
                sink.write(data)
            if self._age == age:
                sink.close()
        except OSError:
            sink.close()
