"""A Kubernetes cluster with a real control plane, and stand-ins for what runs on its machines.

One thread starts a `Pod` for each pod that the controllers create. It also forwards each Service's
address to its ready endpoints, with a delay, and writes the Services' names into hosts files.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.cluster.nodes import until_async
from tests.containers import control_plane
from tests.containers.image import Image
from tests.containers.pod import Pod
from tests.containers.workstation import Workstation
from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network, program, run

_PROXY_DELAY_S = 2


class Cluster(Workstation):
    def __init__(self, network: Network, image: Image, directory: Path) -> None:
        super().__init__(network, control_plane.start(network, directory), directory)
        route = ("route", "add", "local", control_plane.SERVICE_RANGE, "dev", "lo")
        run(*network.on(ROUTER), program("ip"), *route)
        machine = {"metadata": {"name": control_plane.MACHINE}}
        self.api.post("/api/v1/nodes", json=machine).raise_for_status()
        self._image = image
        self._namespaces: list[str] = []
        self._pods: dict[str, Pod] = {}
        self._published: list[tuple] = []
        self._is_stopping = threading.Event()
        network.callback(self._spawn(self._follow).join)
        network.callback(self._is_stopping.set)

    def add_namespace(self, name: str) -> None:
        (self._directory / name).mkdir()
        hosts = f"127.0.0.1 localhost\n{ROUTER_ADDRESS} model\n"
        (self._directory / name / "hosts").write_text(hosts)
        super().add_namespace(name)
        self._namespaces.append(name)

    async def await_services(self) -> None:
        """Waits until the Services forward to the pods that are ready now."""
        await until_async(lambda: self._published == self._wanted_ports(), "the Services")

    def _spawn(self, work: Callable[[], None]) -> threading.Thread:
        def guarded() -> None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - `type` raises it
                self.errors.append(error)

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def _follow(self) -> None:
        latest, pending = [], deque()
        while not self._is_stopping.wait(0.3):
            self._write_names(self.service_addresses())
            self._sync_pods()
            if (ports := self._wanted_ports()) != latest:
                pending.append((time.monotonic() + _PROXY_DELAY_S, latest := ports))
            while pending and pending[0][0] < time.monotonic():
                _, due = pending.popleft()
                self._network.publish_only(due)
                self._published = due

    def _wanted_ports(self) -> list[tuple]:
        slices = self.items("/apis/discovery.k8s.io/v1/endpointslices")
        return list(_forwarded_ports(slices, self.service_addresses()))

    def _write_names(self, addresses: dict[str, str]) -> None:
        for namespace in self._namespaces:
            with (self._directory / namespace / "hosts").open("r+") as hosts:
                known = hosts.readlines()
                for name, address in addresses.items():
                    line = f"{address} {name} {name.removesuffix(f'.{namespace}')}\n"
                    if line not in known:
                        hosts.write(line)

    def _sync_pods(self) -> None:
        for each in self.items("/api/v1/pods"):
            metadata = each["metadata"]
            if (uid := metadata["uid"]) not in self._pods:
                directory = self._directory / metadata["namespace"]
                self._pods[uid] = Pod(each, self.api, self._network, self._image, directory)
                self._spawn(self._pods[uid].run)
            if "deletionTimestamp" in metadata:
                self._pods[uid].is_deleted.set()


def _forwarded_ports(slices: list[dict], addresses: dict[str, str]) -> Iterator[tuple]:
    for each in slices:
        metadata = each["metadata"]
        name = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}"
        ready = [x["targetRef"]["uid"] for x in each["endpoints"] or () if x["conditions"]["ready"]]
        for port in each["ports"] if ready else ():
            yield addresses[name], port["port"], sorted(ready), port["port"]


@contextmanager
def running(image: Image, directory: Path) -> Iterator[Cluster]:
    """Yields a cluster, and meanwhile keeps this thread and its new threads inside the router."""
    with Network(directory) as network:
        network.add_router()
        with network.inside(ROUTER):
            yield Cluster(network, image, directory)
