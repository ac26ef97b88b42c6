"""`tallystick node init --host` writes settings that the node reads."""

from pathlib import Path

import pytest

from tallystick.errors import InvalidArgument
from tallystick_admin.addresses import read_places, settings
from tallystick_node.config import CONFIG_FILE, NodeConfig, PeerAddress


def test_node_loads_the_settings_written_by_init(tmp_path: Path) -> None:
    hosts = ["1=node1.example.org", "2=[2001:db8::2]:9401:9501"]
    for raft_id, ports in ((1, ("7401", "7501")), (2, ("9401", "9501"))):
        (tmp_path / CONFIG_FILE).write_text(settings(raft_id, read_places(hosts, [1, 2])))
        config = NodeConfig.load(tmp_path)
        assert config.raft_id == raft_id
        assert (config.listen_client[-4:], config.listen_peer[-4:]) == ports
        assert config.nodes == {
            1: PeerAddress(client="node1.example.org:7401", peer="node1.example.org:7501"),
            2: PeerAddress(client="[2001:db8::2]:9401", peer="[2001:db8::2]:9501"),
        }


@pytest.mark.parametrize(
    ("hosts", "listeners"),
    [
        (["1=a", "2=b"], ["0.0.0.0:7701", "127.0.0.1:7601"] * 2),
        (["1=[::1]:65535:1"], ["[::1]:64635", "127.0.0.1:64935"]),
        (["1=[2001:db8::2]"], ["[::]:7701", "127.0.0.1:7601"]),
        (
            ["1=a:7401:7601", "2=a:7402:7701"],
            ["0.0.0.0:7702", "127.0.0.1:7602", "0.0.0.0:7703", "127.0.0.1:7603"],
        ),
    ],
)
def test_all_ports_are_fixed_and_differ_on_one_host(
    tmp_path: Path, hosts: list[str], listeners: list[str]
) -> None:
    places, found = read_places(hosts, []), []
    for raft_id in places:
        (tmp_path / CONFIG_FILE).write_text(settings(raft_id, places))
        config = NodeConfig.load(tmp_path)
        found += [config.listen_links, config.listen_metrics]
    assert found == listeners


@pytest.mark.parametrize(
    ("host", "listened"),
    [("127.0.0.2", "127.0.0.2"), ("localhost", "127.0.0.1"), ("10.0.0.2", "0.0.0.0")],
)
def test_node_with_a_loopback_address_listens_only_there(tmp_path, host, listened) -> None:
    (tmp_path / CONFIG_FILE).write_text(settings(1, read_places([f"1={host}"], [])))
    config = NodeConfig.load(tmp_path)
    found = [config.listen_client, config.listen_peer, config.listen_links]
    assert found == [f"{listened}:{port}" for port in (7401, 7501, 7701)]


@pytest.mark.parametrize(
    ("hosts", "told"),
    [
        (["node1"], "Invalid or duplicate --host value: 'node1'"),
        (["1=a", "1=b"], "Invalid or duplicate --host value: '1=b'"),
        (["1=a:7401"], "Invalid or duplicate --host value: '1=a:7401'"),
        (["1=a:7401:65536"], "Invalid or duplicate --host"),
        (['1=a"'], "Invalid or duplicate --host"),
        (["1=a"], "has the nodes 1, 2, but --host names 1"),
    ],
)
def test_invalid_host_is_rejected(hosts: list[str], told: str) -> None:
    with pytest.raises(InvalidArgument, match=told):
        read_places(hosts, [1, 2])
