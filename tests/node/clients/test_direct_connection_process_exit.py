"""Programs with direct TLS connections exit as cleanly, with the same outcomes, as with gRPC."""

import asyncio
import sys
from pathlib import Path

import pytest
from tests.node.access_tools import running_node

pytestmark = pytest.mark.extended

PROGRAM = """
import asyncio, gc, os, sys
from tallystick import AsyncClient, Client, SigningKey

directory, kept = sys.argv[1], []

def links(client):
    nodes = client._connection.pool._nodes.values()
    return [each._direct_connection for each in nodes if each._direct_connection]

async def pay(client, count=6):
    for _ in range(count):
        await client.principals.register(SigningKey(os.urandom(32)))
        await asyncio.sleep(0.03)
    kept.append(bool(links(client)))
"""
LOOPS_END = """
client = AsyncClient.from_profile(directory)
for _ in range(3):
    asyncio.run(pay(client))
    gc.collect()
"""
NOBODY_CLOSES = """
import warnings
warnings.filterwarnings("ignore", "Unclosed Tallystick client")  # intended, unlike a socket's
async def main():
    await pay(AsyncClient.from_profile(directory))
asyncio.run(main())
gc.collect()
"""
NOBODY_CLOSES_THE_BLOCKING_CLIENT = """
client = Client.from_profile(directory)
for _ in range(8):
    client.principals.register(SigningKey(os.urandom(32)))
kept.append(bool(links(client._async_object if hasattr(client, "_async_object") else client)))
"""
PAYMENTS_ARE_CANCELLED = """
async def main():
    async with AsyncClient.from_profile(directory) as client:
        await pay(client)
        for turn in range(20):
            paying = asyncio.create_task(pay(client, 1))
            await asyncio.sleep(turn / 4000)
            paying.cancel()
            await asyncio.gather(paying, return_exceptions=True)
        await pay(client)
asyncio.run(main())
"""
CLOSES_WHILE_PAYING = """
async def main():
    client = AsyncClient.from_profile(directory)
    await pay(client)
    paying = [asyncio.create_task(pay(client, 1)) for _ in range(5)]
    await asyncio.sleep(0)
    await client.close()
    await asyncio.gather(*paying, return_exceptions=True)
asyncio.run(main())
"""
FORKS = """
client = Client.from_profile(directory)
def some():
    for _ in range(8):
        client.principals.register(SigningKey(os.urandom(32)))
for _ in range(3):
    some()
    child = os.fork()
    if not child:
        some()
        os._exit(0)
    some()
    assert os.waitpid(child, 0)[1] == 0
client.close()
"""

COMPLAINTS = ("ResourceWarning", "was destroyed", "never retrieved", "never awaited")


async def run(program: str, directory: Path) -> tuple[int | None, str, str]:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-W",
        "default",
        "-c",
        PROGRAM + program + "\nprint(kept)",
        str(directory),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    async with asyncio.timeout(60):
        out, err = await process.communicate()
    return process.returncode, out.decode(), err.decode()


@pytest.mark.parametrize("links", ["127.0.0.1:0", ""], ids=["links", "grpc"])
@pytest.mark.parametrize(
    "program",
    [
        LOOPS_END,
        NOBODY_CLOSES,
        NOBODY_CLOSES_THE_BLOCKING_CLIENT,
        PAYMENTS_ARE_CANCELLED,
        CLOSES_WHILE_PAYING,
        FORKS,
    ],
)
async def test_program_with_direct_connection_exits_cleanly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str, links: str
) -> None:
    monkeypatch.setenv("TALLYSTICK_LISTEN_LINKS", links)
    async with running_node(tmp_path / "cluster"):
        code, out, err = await run(program, tmp_path / "cluster")
        print(out)
        assert code == 0, err
        assert not [each for each in COMPLAINTS if each in err], err


async def test_client_ignores_invalid_advertised_port(tmp_path: Path) -> None:
    async with running_node(tmp_path / "cluster") as (node, _):
        node.direct_connections.port = 99_999
        code, out, err = await run(NOBODY_CLOSES, tmp_path / "cluster")
        assert (code, out) == (0, "[False]\n"), err
        assert not [each for each in COMPLAINTS if each in err], err
