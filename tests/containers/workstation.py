"""The operator's machine, with `kubectl` and a copy of the manifests, beside a control plane."""

import asyncio
import re
import shutil
import subprocess
from pathlib import Path

import httpx
from tests.containers.image import REPOSITORY
from tests.manual import section
from tests.operations.network import ROUTER, Network

GUIDE = section("operations/containers.md", "Kubernetes")


class Workstation:
    """`type` raises the first of `errors`, to which other threads add."""

    _shell_script = "kubectl.sh"
    _timeout_s = 300

    def __init__(self, network: Network, api: httpx.Client, directory: Path) -> None:
        self.api = api
        self.workstation = shutil.copytree(REPOSITORY / "deploy/kubernetes", directory / "work")
        self.errors: list[Exception] = []
        self._network, self._directory = network, directory

    def add_namespace(self, name: str) -> None:
        """Adds a namespace that admits only pods of the strictest security standard."""
        labels = {f"pod-security.kubernetes.io/{x}": "restricted" for x in ("enforce", "warn")}
        body = {"metadata": {"name": name, "labels": labels}}
        self.api.post("/api/v1/namespaces", json=body).raise_for_status()

    async def type(self, namespace: str, *lines: str, **variables: str) -> str:
        """Runs shell commands on the operator's machine, and returns their output."""
        (alias,) = re.findall(r"(?m)^alias .+", GUIDE)
        script = "\n".join([f". '{Path(__file__).with_name(self._shell_script)}'", alias, *lines])
        variables |= self._network.environment | {
            "NAMESPACE": namespace,
            "PODS": str(self._directory / namespace),
        }
        # `timeout` passes SIGTERM on to all that the shell has started.
        command = (*self._network.on(ROUTER), "timeout", str(self._timeout_s), "bash", "-c")
        options = {"cwd": self.workstation, "env": variables, "stdin": subprocess.DEVNULL}
        log = self._directory / "shell.log"
        with log.open("w") as output:
            options |= {"stdout": output, "stderr": output}
            shell = await asyncio.create_subprocess_exec(*command, script, **options)
        try:
            while shell.returncode is None:
                await asyncio.sleep(0.1)
                if self.errors:
                    raise self.errors[0]
        finally:
            if shell.returncode is None:
                shell.terminate()
                await shell.wait()
        assert shell.returncode == 0, log.read_text()
        return log.read_text()

    def items(self, path: str) -> list[dict]:
        return self.api.get(path).raise_for_status().json()["items"]

    def service_addresses(self) -> dict[str, str]:
        """Returns each Service's address, by NAME.NAMESPACE."""
        return {
            "{name}.{namespace}".format(**each["metadata"]): each["spec"]["clusterIP"]
            for each in self.items("/api/v1/services")
        }
