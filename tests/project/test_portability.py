"""The product works without the functions that some builds of Python lack."""

import os
import subprocess
import sys
import time

from tallystick_cluster.layout import create_cluster
from tallystick_node.peers.certificates import TlsContexts
from tallystick_node.peers.identity import NodeIdentity

AS_ON_WINDOWS = """
import asyncio, concurrent.futures.thread, errno, os, pathlib, random, sys
from unittest.mock import Mock
del os.fork, os.register_at_fork, os.getegid, os.getgroups
locking = Mock(side_effect=[OSError(errno.EDEADLK, "still locked"), None])
sys.modules.update(fcntl=None, resource=None, uvloop=None, msvcrt=Mock(locking=locking))

from tallystick import AsyncClient, Client
from tallystick.keys.keyfile import existing_or_new, read_key_file
from tallystick.texts.text_files import locked

path = pathlib.Path("a.key")
with locked(path):
    made = existing_or_new(path, "a")
with locked(path, is_shared=True), locked(path, is_shared=True):
    path.chmod(0o666)
    assert read_key_file(path).key.seed == made.key.seed
assert locking.call_count == 2
"""


def test_the_sdk_imports_locks_and_reads_keys_without_unix_functions(tmp_path):
    subprocess.run([sys.executable, "-c", AS_ON_WINDOWS], cwd=tmp_path, check=True)


def test_a_node_loads_its_certificate_without_memfd_or_a_temporary_folder(tmp_path, monkeypatch):
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    assert TlsContexts(NodeIdentity.load(layout.node_directory(1), 1)).for_clients().get_ca_certs()
