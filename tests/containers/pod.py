"""Runs a pod's containers in the image, in the order that Kubernetes documents for a kubelet.

Bubblewrap gives each container the image as its read-only root. Where a kubelet would restart or
kill a container, this raises an error instead.
"""

import base64
import os
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path

import httpx
import psutil
from tests.containers.control_plane import MACHINE
from tests.containers.image import Image
from tests.operations.network import Network, program, run


class Pod:
    """One pod, with a new address. `directory` has its namespace's volumes and hosts file."""

    def __init__(
        self, manifest: dict, api: httpx.Client, network: Network, image: Image, directory: Path
    ) -> None:
        self.is_deleted = threading.Event()
        self._api, self._network, self._image, self._directory = api, network, image, directory
        self._spec, metadata = manifest["spec"], manifest["metadata"]
        self._name, self._host = metadata["name"], metadata["uid"]
        self._namespace = f"/api/v1/namespaces/{metadata['namespace']}"
        self._url = f"{self._namespace}/pods/{self._name}"
        self._address = network.add_host(self._host)
        self._volumes = {each["name"]: self._volume(each) for each in self._spec["volumes"]}

    def run(self) -> None:
        """Returns when the pod is gone."""
        binding = {"metadata": {"name": self._name}, "target": {"name": MACHINE}}
        self._api.post(f"{self._url}/binding", json=binding).raise_for_status()
        self._report("Pending", is_ready=False)
        for each in self._spec.get("initContainers", ()):
            assert self._start(each, each["name"]).wait() == 0, f"{self._name} failed to initialize"
            self._entrance(each["name"]).unlink()
        (container,) = self._spec["containers"]
        process = self._start(container, "main")
        self._report("Running", is_ready=False)
        self._probe_until_deleted(container, process)
        self._stop(container, process)
        self._entrance("main").unlink()
        self._network.unplug(self._host)
        self._api.delete(self._url, params={"gracePeriodSeconds": 0}).raise_for_status()

    def _probe_until_deleted(self, container: dict, process: subprocess.Popen) -> None:
        kinds = ("startupProbe", "livenessProbe", "readinessProbe")
        failures, due_s = dict.fromkeys(kinds, 0), dict.fromkeys(kinds, 0.0)
        active, was_ready = kinds[:1], False
        while not self.is_deleted.wait(0.1):
            assert process.poll() is None, f"{self._name} has exited"
            for kind in (each for each in active if time.monotonic() >= due_s[each]):
                probe = container.get(kind, {})
                due_s[kind] = time.monotonic() + probe.get("periodSeconds", 10)
                has_passed = not probe or self._passes(container, probe)
                failures[kind] = 0 if has_passed else failures[kind] + 1
                if not has_passed and failures[kind] < probe["failureThreshold"]:
                    continue
                if kind != "readinessProbe":
                    assert has_passed, f"the {kind} of {self._name} has failed"
                    active = kinds[1:]
                elif has_passed != was_ready:
                    self._report("Running", is_ready=has_passed)
                    was_ready = has_passed

    def _passes(self, container: dict, probe: dict) -> bool:
        action, timeout_s = probe.get("httpGet") or probe["tcpSocket"], probe["timeoutSeconds"]
        (port,) = [x["containerPort"] for x in container["ports"] if x["name"] == action["port"]]
        try:
            if "httpGet" in probe:
                url = f"http://{self._address}:{port}{action['path']}"
                return httpx.get(url, timeout=timeout_s, trust_env=False, verify=False).is_success
            with socket.create_connection((self._address, port), timeout_s):
                return True
        except (OSError, httpx.HTTPError):
            return False

    def _stop(self, container: dict, process: subprocess.Popen) -> None:
        deadline_s = time.monotonic() + self._spec["terminationGracePeriodSeconds"]
        if hook := container.get("lifecycle", {}).get("preStop"):
            run("sh", self._entrance("main"), *hook["exec"]["command"])
        (first,) = psutil.Process(process.pid).children()  # process 1 of the container
        first.children()[0].send_signal(signal.SIGTERM)
        assert process.wait(deadline_s - time.monotonic()) == 0, f"{self._name} failed to stop"

    def _report(self, phase: str, *, is_ready: bool) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self._address, "conditions": [ready]}
        headers = {"Content-Type": "application/merge-patch+json"}
        response = self._api.patch(f"{self._url}/status", json={"status": status}, headers=headers)
        response.raise_for_status()

    def _entrance(self, container: str) -> Path:
        """Returns the script that runs a command in a running container, for kubectl.sh."""
        return self._directory / f"{self._name}.{container}"

    def _start(self, container: dict, entrance: str) -> subprocess.Popen:
        variables = self._variables(container)
        sandbox = self._sandbox(container, variables)
        script = self._entrance("new")
        script.write_text(f'exec {shlex.join([*self._network.on(self._host), *sandbox])} "$@"\n')
        script.rename(self._entrance(entrance))
        words = [
            re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), each)
            for each in container["command"]
        ]
        log = f"{self._directory.name}-{self._name}"
        return self._network.start(self._host, *sandbox, *words, log=log)

    def _variables(self, container: dict) -> dict[str, str]:
        variables = dict(self._image.variables)
        for each in container.get("envFrom", ()):
            kind = "secrets" if "secretRef" in each else "configmaps"
            (source,) = each.values()
            response = self._api.get(f"{self._namespace}/{kind}/{source['name']}")
            if response.is_success or not source.get("optional"):
                for name, x in response.raise_for_status().json()["data"].items():
                    variables[name] = base64.b64decode(x).decode() if kind == "secrets" else x
        return variables | {each["name"]: each["value"] for each in container.get("env", ())}

    def _sandbox(self, container: dict, variables: dict[str, str]) -> list[str]:
        security = self._spec["securityContext"] | container["securityContext"]
        user, group = security["runAsUser"], security["runAsGroup"]
        assert f"{user}:{group}" == self._image.user
        assert security["readOnlyRootFilesystem"]
        assert self._spec["shareProcessNamespace"]  # so the command is not process 1
        words = [program("bwrap"), "--unshare-pid", "--die-with-parent", "--clearenv"]
        words += ["--unshare-uts", "--hostname", self._name, "--ro-bind", self._image.root, "/"]
        words += ["--dev", "/dev", "--proc", "/proc", "--chdir", self._image.working_directory]
        words += ["--ro-bind", self._directory / "hosts", "/etc/hosts"]
        for each in container["volumeMounts"]:
            words += ["--bind", self._volumes[each["name"]], each["mountPath"]]
        for name, value in variables.items():
            words += ["--setenv", name, value]
        words += ["setpriv", "--reuid", user, "--regid", group, "--groups", security["fsGroup"]]
        return [*map(str, words), "--no-new-privs", "--inh-caps=-all", "--bounding-set=-all"]

    def _volume(self, volume: dict) -> Path:
        """Returns a volume's directory, which belongs to root and the pod's `fsGroup`."""
        if "emptyDir" in volume:
            path = self._directory / f"{volume['name']}-{self._host}"
        else:
            path = self._directory / volume["persistentVolumeClaim"]["claimName"]
        (path / "lost+found").mkdir(parents=True, exist_ok=True)
        os.chown(path, 0, self._spec["securityContext"]["fsGroup"])
        path.chmod(0o2775)
        return path
