"""A machine with Podman, Docker's client and Compose, on the router of a `Network`.

Podman has its own mounts and processes, which all end with it, and reads the images of image.py.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
from tests.cluster.nodes import until
from tests.containers.image import CACHE, REPOSITORY
from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network, program, run

_USER = 54_321
_COMMAND_TIMEOUT_S = 600
_SETTINGS = {
    "containers.conf": f"""
[containers]
cgroups = "disabled"
default_ulimits = ["nofile=1024:9984", "nproc=4096:4096"]
host_containers_internal_ip = "{ROUTER_ADDRESS}"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
firewall_driver = "nftables"
""",
    "storage.conf": """
[storage]
driver = "overlay"
graphroot = "/var/lib/containers/storage"
runroot = "/run/containers/storage"
options.additionalimagestores = ["/images"]
""",
}


class Machine:
    """An ordinary user's shell in a copy of `deploy/`."""

    def __init__(self, network: Network, directory: Path, first_process: psutil.Process) -> None:
        self.network, self.deploy = network, directory / "clone/deploy"
        self._first_process = first_process

    def type(self, *lines: str, **variables: str) -> str:
        """Runs shell commands until one fails, and returns their output."""
        enter = (program("nsenter"), f"--target={self._first_process.pid}", "--all")
        user = (f"--setuid={_USER}", f"--setgid={_USER}")
        shell = (
            "timeout",
            str(_COMMAND_TIMEOUT_S),
            "bash",
            "-eOo",
            "expand_aliases",
            "pipefail",
            "-c",
        )
        script = "\n".join(["cd /clone/deploy", *lines])
        variables |= {"PATH": "/usr/bin", "HOME": "/clone"}
        return run(*enter, *user, *shell, script, env=variables, stdin=subprocess.DEVNULL)


@contextmanager
def running(directory: Path) -> Iterator[Machine]:
    """Yields a machine, and meanwhile keeps this thread and its new threads inside the router."""
    work = directory / "clone"
    shutil.copytree(
        REPOSITORY / "deploy", work / "deploy", ignore=shutil.ignore_patterns("data", ".env")
    )
    for path in (work, work / "deploy"):
        os.chown(path, _USER, _USER)
    for name, text in _SETTINGS.items():
        (directory / name).write_text(text)
    with Network(directory) as network:
        network.add_router()
        unshare = (program("unshare"), "--mount", "--cgroup", "--pid", "--kill-child")
        script = ("sh", Path(__file__).with_name("podman.sh"), CACHE, directory, str(_USER))
        engine = network.start(ROUTER, *unshare, *script, log="podman")
        until(lambda: (work / "ready").exists() or engine.poll() is not None, "Podman")
        assert engine.poll() is None, (directory / "podman.log").read_text()
        (first_process,) = psutil.Process(engine.pid).children()
        network.callback(engine.wait)
        network.callback(first_process.kill)
        with network.inside(ROUTER):
            yield Machine(network, directory, first_process)
