"""A Kubernetes cluster without stand-ins, on one emulated machine.

The machine runs the kubelet, containerd and kube-proxy, and has local volumes. The router runs the
control plane, the scheduler and CoreDNS.
"""

import asyncio
import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.cluster.nodes import until
from tests.containers import control_plane
from tests.containers.image import CACHE, REPOSITORY, buildah, container_of
from tests.containers.workstation import Workstation
from tests.machines import image, time_server
from tests.machines.machine import SLOW_S, Machine, boot
from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network, program, run

_PROGRAMS = CACHE / "kubelet/bin"
_PACKAGES = ("containerd", "containernetworking-plugins", "nftables", "conntrack", "iproute2")
_CONTROLLERS = ("nodelifecycle", "persistentvolume-binder")
_POD_RANGE = "10.79.0.0/24"
_CORES = 4  # the pods request 4 cores and 8 GiB
_VOLUME_COUNT = 6
_PAUSE_IMAGE = "localhost/pause:test"
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "systemd",
    "localStorageCapacityIsolation": False,  # measuring the pods' files is slow under emulation
    "clusterDNS": [ROUTER_ADDRESS],
    "clusterDomain": "cluster.local",
}
_CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{_PAUSE_IMAGE}"
cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.SystemdCgroup = true
"""
# Runs in the machine's files, but on the host, where it takes seconds instead of many minutes.
_IMPORT_IMAGES = """set -e
mount -t proc proc /proc && mount -t tmpfs run /run
printf 'version = 2\\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]' >/run/containerd.toml
containerd --config /run/containerd.toml &
for _ in $(seq 600); do [ -S /run/containerd/containerd.sock ] || sleep 0.1; done
for each in /var/tmp/*.tar; do ctr --namespace k8s.io images import $each && rm $each; done
kill $! && wait $!
"""
_POD_NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "ptp",
    "ipam": {"type": "host-local", "subnet": _POD_RANGE, "routes": [{"dst": "0.0.0.0/0"}]},
}
_COREFILE = """. {{
    bind {address}
    hosts {{
        {address} model
        fallthrough
    }}
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} test
    }}
}}
"""


def _save_images(folder: Path) -> None:
    """Saves the product's image under the name that the manifests give it, and a pause image."""
    names = (REPOSITORY / "deploy/kubernetes/image/kustomization.yaml").read_text()
    name = ":".join(re.search(r"newName: (\S+), newTag: (\S+)}", names).groups())
    buildah("push", "tallystick", f"docker-archive:{folder}/product.tar:{name}")
    pause = image.debian("amd64", "extract", "catatonit") / "usr/bin/catatonit"
    with container_of("scratch") as container:
        buildah("copy", container, pause, "/pause")
        buildah("config", '--entrypoint=["/pause", "-P"]', container)
        buildah("commit", container, f"docker-archive:{folder}/pause.tar:{_PAUSE_IMAGE}")


def _machine_image(directory: Path) -> image.Image:
    root = image.server_files(directory, ROUTER_ADDRESS, *_PACKAGES)
    modules = image.kernel_files("amd64") / "lib/modules"
    run("cp", "-a", modules, root / "usr/lib")
    run("chroot", root, "depmod", *(each.name for each in modules.iterdir()))
    for name in "kubelet", "kube-proxy":
        shutil.copy(_PROGRAMS / name, root / "usr/local/bin")
    image.write(root, "etc/kubelet.json", json.dumps(_KUBELET))
    image.write(root, "etc/containerd/config.toml", _CONTAINERD)
    image.write(root, "etc/cni/net.d/pods.conf", json.dumps(_POD_NETWORK))
    _save_images(root / "var/tmp")
    namespaces = ("--mount", "--net", "--pid", "--fork")
    run("unshare", *namespaces, "chroot", root, "sh", "-c", _IMPORT_IMAGES)
    return image.pack(root, "amd64")


class Cluster(Workstation):
    _shell_script = "kubelet.sh"
    _timeout_s = 1_800

    def __init__(self, network: Network, machine: Machine, directory: Path) -> None:
        super().__init__(network, control_plane.start(network, directory, *_CONTROLLERS), directory)
        kubeconfig = network.environment["KUBECONFIG"]
        options = (f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0")
        network.start(ROUTER, program("kube-scheduler"), *options, log="scheduler")
        corefile = directory / "Corefile"
        corefile.write_text(_COREFILE.format(address=ROUTER_ADDRESS, kubeconfig=kubeconfig))
        network.start(ROUTER, _PROGRAMS / "coredns", "-conf", corefile, log="coredns")
        for each in _POD_RANGE, control_plane.SERVICE_RANGE:
            run(program("ip"), "route", "add", each, "via", machine.address)
        self._join(machine)
        self._add_volumes(machine)
        self._allow_one_machine()

    async def await_services(self) -> None:
        await asyncio.sleep(5)  # kube-proxy does not say when it has caught up

    def _join(self, machine: Machine) -> None:
        view = ("config", "view", "--raw", "--flatten")
        settings = run(program("kubectl"), *view, env=self._network.environment)
        machine.upload("/etc/kubeconfig", settings.encode())
        access = "--kubeconfig=/etc/kubeconfig"
        machine.type(
            f"ip route add default via {ROUTER_ADDRESS}",
            "systemctl set-environment GOMAXPROCS=1",  # idle threads of Go would spin
            "systemctl start containerd",
            f"systemd-run kubelet {access} --config=/etc/kubelet.json --housekeeping-interval=5m",
            f"systemd-run kube-proxy {access} --proxy-mode=nftables",
        )

        def is_schedulable() -> bool:
            return any(not each["spec"].get("taints") for each in self.items("/api/v1/nodes"))

        until(is_schedulable, "the kubelet to be ready", SLOW_S, 1)

    def _add_volumes(self, machine: Machine) -> None:
        term = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine.name]}
        for name in (f"volume-{number}" for number in range(_VOLUME_COUNT)):
            machine.type(f"mkdir /srv/{name}")
            volume = {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "100Gi"},
                "local": {"path": f"/srv/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [term]}]}},
            }
            body = {"metadata": {"name": name}, "spec": volume}
            self.api.post("/api/v1/persistentvolumes", json=body).raise_for_status()

    def _allow_one_machine(self) -> None:
        """Removes the rule that the manifest says to remove for a trial on one machine."""
        manifest = self.workstation / "base/node.yaml"
        text, count = re.subn(
            r"remove this rule.\n +affinity:\n( {8}.+\n)+", "\n", manifest.read_text()
        )
        assert count == 1
        manifest.write_text(text)


@contextmanager
def running(directory: Path) -> Iterator[Cluster]:
    """Yields a cluster, and meanwhile keeps this thread and its new threads inside the router."""
    disk_image = _machine_image(directory)
    with Network(directory) as network:
        network.add_router()
        time_server.start(network)
        with network.inside(ROUTER), Machine(network, disk_image, directory, _CORES) as machine:
            disk_image.disk.unlink()
            boot(machine)
            try:
                yield Cluster(network, machine, directory)
            finally:
                logs = "journalctl --no-pager; tail -n 100 /var/log/pods/*/*/* || true"
                (directory / "machine.log").write_text(machine.type(logs))
