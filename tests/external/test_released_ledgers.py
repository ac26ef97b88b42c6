"""The ledger of each release moves to an archive, and reads the same from there."""

import tarfile

import pytest
from tests.ageing.__main__ import run_with_clock
from tests.external import data

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
CLUSTERS = {
    "958846b/economy.tar.gz": "economy",
    "ba0f914e/economy.tar.gz": "economy",
    "84b1a3f7/shop.tar.xz": "ledger",
    "8918299f/hub.tar.xz": "tallystick-cluster",
}


@pytest.mark.parametrize(("file", "cluster"), CLUSTERS.items())
def test_old_log_leaves_the_nodes(tmp_path, file, cluster):
    with tarfile.open(data.path(f"released/{file}")) as archive:
        archive.extractall(tmp_path)
    assert run_with_clock(tmp_path, "tests.external.archive_released", cluster) == 0
