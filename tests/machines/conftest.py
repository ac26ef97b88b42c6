"""The machines' private network, with its time server, and their disk image."""

import shutil
from pathlib import Path

import pytest
from tests.ageing.site import kill_points
from tests.machines import image, time_server
from tests.machines.ledger import Ledger
from tests.machines.power_switch import power_switch
from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network, run


@pytest.fixture(scope="session")
def private_network(tmp_path_factory):
    with Network(tmp_path_factory.mktemp("network")) as network:
        network.add_router()
        time_server.start(network)
        yield network


@pytest.fixture
def network(private_network):
    """Keeps the test and the threads that it starts inside the router.

    gRPC's threads stay where they were started, so all tests share one network.
    """
    with private_network.inside(ROUTER):
        namespaces = {each.readlink() for each in Path("/proc/self/task").glob("*/ns/net")}
        assert len(namespaces) == 1, "Another suite has left threads outside. Run this one alone."
        yield private_network


@pytest.fixture(scope="session")
def server_image(tmp_path_factory):
    """Debian with Tallystick, the shipped units in root's home, and a user called `provider`."""
    directory = tmp_path_factory.mktemp("image")
    root = image.server_files(directory, ROUTER_ADDRESS, "python3", "libeatmydata1")
    image.install_product(root, "amd64")
    shutil.copytree(image.REPOSITORY / "deploy/systemd", root / "root/deploy/systemd")
    shutil.copytree(Path(__file__).with_name("site"), root / "usr/local/lib/site")
    shutil.copy(kill_points.__file__, root / "usr/local/lib/site")
    run("chroot", root, "useradd", "--create-home", "provider")
    image.write(root, "etc/sudoers.d/provider", "Defaults !fqdn\nprovider ALL=NOPASSWD: ALL\n")
    yield image.pack(root, "amd64")
    shutil.rmtree(directory)


@pytest.fixture
def ledger(network, server_image, tmp_path):
    """A ledger that the test starts. The units' logs stay in its directory."""
    with Ledger(network, server_image, tmp_path) as created:
        yield created
        created.save_logs()


@pytest.fixture
def switch(network):  # noqa: ARG001 - listens inside its router
    with power_switch() as started:
        yield started
