"""`tallystick node init --host` writes settings that the node reads."""

from pathlib import Path

import pytest

from tallystick.errors import InvalidArgument
from tallystick_admin.commands.addresses import read_places, settings
from tallystick_node.config import CONFIG_FILE, NodeConfig, PeerAddress


def test_the_written_settings_are_read(tmp_path: Path) -> None:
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
    ("hosts", "told"),
    [
        (["node1"], "Invalid or duplicate --host value: 'node1'"),
        (["1=a", "1=b"], "Invalid or duplicate --host value: '1=b'"),
        (["1=a:7401"], "Invalid or duplicate --host value: '1=a:7401'"),
        (['1=a"'], "Invalid or duplicate --host"),
        (["1=a"], "has the nodes 1, 2, but --host names 1"),
    ],
)
def test_a_wrong_host_is_said(hosts: list[str], told: str) -> None:
    with pytest.raises(InvalidArgument, match=told):
        read_places(hosts, [1, 2])
