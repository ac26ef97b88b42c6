"""A name lookup that hangs for one peer delays no other."""

import asyncio
import socket
import threading
from collections import Counter

import pytest

from tallystick_node.peers.direct_connections import _connect


async def test_hanging_lookups_take_one_thread_each_and_delay_no_other(monkeypatch):
    is_released, started, look_up = threading.Event(), Counter(), socket.getaddrinfo

    def name_server(host, *arguments, **options):
        started[host] += 1
        if host.startswith("down"):
            is_released.wait()
        return look_up("127.0.0.1", *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", name_server)
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        # More hosts than any default executor has threads. Each is dialled twice.
        hosts = [f"down-{number}.test" for number in range(33)]
        dials = [asyncio.create_task(_connect(f"{host}:{port}")) for host in hosts * 2]
        try:
            async with asyncio.timeout(30):
                await asyncio.sleep(0)
                for each in dials[:-1]:  # as when their attempts time out
                    each.cancel()
                for _ in range(2):
                    (await _connect(f"up.test:{port}")).close()
        finally:
            is_released.set()
        (await dials[-1]).close()
    assert (started["up.test"], started[hosts[-1]]) == (2, 1)


@pytest.mark.parametrize("address", ["a..b:1", "127.0.0.1:65536", f"127.0.0.1:-{10**30}", "host"])
async def test_a_malformed_address_is_only_unreachable(address):
    with pytest.raises(OSError, match="invalid address"):
        await _connect(address)
