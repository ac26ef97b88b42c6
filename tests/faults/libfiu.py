"""Makes system calls fail on demand in a running process, using libfiu's preload library.

A node started with `environment` behaves normally until `enable` is called. After that, every call
of the named kind fails with the given error before it reaches the OS. libfiu's
`posix/io/sync/fdatasync` is the function that RocksDB uses to sync its write-ahead log. See
fiu-run(1) and fiu-ctrl(1).
"""

import re
import shutil
import subprocess
from pathlib import Path

from tests.cluster.nodes import Nodes

FDATASYNC = "posix/io/sync/fdatasync"
FSYNC = "posix/io/sync/fsync"
WRITE = "posix/io/rw/write"
PWRITE = "posix/io/rw/pwrite"
TIMEOUT_S = 10.0
EARLY = Path(__file__).parent / "early"


def _library_directory() -> Path:
    """Where fiu-run looks for its preload libraries."""
    script = shutil.which("fiu-run")
    assert script is not None, "libfiu is missing: apt-get install fiu-utils libfiu0"
    found = re.search(r'^PLIBPATH="(.+)"$', Path(script).read_text(), re.MULTILINE)
    assert found is not None
    return Path(found[1])


def _control(nodes: Nodes, raft_id: int) -> Path:
    """Returns the base name of the named pipes that control a node's process."""
    return nodes.layout.directory / f"fiu-{raft_id}"


def start(nodes: Nodes, *raft_ids: int) -> None:
    """Start these nodes, or all, so that their calls can be made to fail later."""
    libraries = [_library_directory() / f"fiu_{name}_preload.so" for name in ("run", "posix")]
    assert all(path.exists() for path in libraries)
    for raft_id in raft_ids or nodes.raft_ids:
        environment = {
            "LD_PRELOAD": ":".join(map(str, libraries)),
            "PYTHONPATH": str(EARLY),  # see sitecustomize.py there
            "FIU_CTRL_FIFO": str(_control(nodes, raft_id)),
        }
        nodes.start(raft_id, env=environment)


def enable(nodes: Nodes, raft_id: int, call: str, error: int) -> None:
    """Makes every later call of this kind in the node's process fail with this errno."""
    subprocess.run(
        [
            "fiu-ctrl",
            "-c",
            f"enable name={call},failinfo={error}",
            "-f",
            str(_control(nodes, raft_id)),
            str(nodes.pid(raft_id)),
        ],
        check=True,
        timeout=TIMEOUT_S,
        capture_output=True,
    )
