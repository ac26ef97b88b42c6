"""Tests the operator-visible behaviour of `listen_links`."""

import socket
from pathlib import Path

import pytest
from tests.node.access_tools import running_node
from tests.node.history_tools import node_at

from tallystick_cluster.layout import ClusterLayout
from tallystick_node.errors import AddressTakenError, ConfigError

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("address", ["7402", "127.0.0.1", "127.0.0.1:70000", "unix:/tmp/links"])
async def test_invalid_listen_address_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    monkeypatch.setenv("TALLYSTICK_LISTEN_LINKS", address)
    with pytest.raises(ConfigError, match="LISTEN_LINKS"):
        async with running_node(tmp_path / "cluster"):
            pass


async def test_address_in_use_error_names_the_setting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        monkeypatch.setenv("TALLYSTICK_LISTEN_LINKS", f"127.0.0.1:{other.getsockname()[1]}")
        with pytest.raises(AddressTakenError, match="listen_links") as told:
            async with running_node(tmp_path / "cluster"):
                pass
    assert "[nodes]" not in str(told.value)
    async with node_at(ClusterLayout.open(tmp_path / "cluster").node_directory(1)) as node:
        assert node.direct_connections.port  # the refused start has released its ports and store


async def test_direct_connection_port_is_logged(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with running_node(tmp_path / "cluster") as (node, _):
        assert f"port={node.direct_connections.port}" in capsys.readouterr().out
