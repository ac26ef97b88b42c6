"""A real Kubernetes API server, with etcd and the controllers, on a router."""

import json
import secrets
import ssl
from pathlib import Path

import httpx
from tests.cluster.nodes import until
from tests.operations.network import ROUTER, ROUTER_ADDRESS, Network, program, run

MACHINE = "machine"
_SERVER = f"https://{ROUTER_ADDRESS}:6443"
SERVICE_RANGE = "10.78.0.0/24"
_CONTROLLERS = ("statefulset", "serviceaccount", "disruption", "endpointslice")


def start(network: Network, directory: Path, *more_controllers: str) -> httpx.Client:
    """Returns a client for callers inside the router, and points the network's `kubectl` there."""
    token, key, config = secrets.token_hex(16), directory / "accounts.key", directory / "kubeconfig"
    certificate = directory / "apiserver.crt"
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run(program("openssl"), "genrsa", "-out", key, "2048")
    network.start(ROUTER, program("etcd"), f"--data-dir={directory}/etcd", log="etcd")
    network.start(
        ROUTER,
        program("kube-apiserver"),
        "--etcd-servers=http://127.0.0.1:2379",
        f"--bind-address={ROUTER_ADDRESS}",
        "--kubelet-preferred-address-types=InternalIP",
        f"--advertise-address={ROUTER_ADDRESS}",
        "--endpoint-reconciler-type=none",
        "--authorization-mode=RBAC",
        f"--cert-dir={directory}",
        f"--token-auth-file={directory}/tokens.csv",
        f"--service-account-issuer={_SERVER}",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        f"--service-cluster-ip-range={SERVICE_RANGE}",
        log="apiserver",
    )
    until(lambda: network.get(f"{_SERVER}/readyz"), "the API server", poll_s=0.5)
    cluster = {"server": _SERVER, "certificate-authority": str(certificate)}
    settings = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    config.write_text(json.dumps(settings))
    network.environment |= {"KUBECONFIG": str(config), "KUBECACHEDIR": str(directory / "cache")}
    network.start(
        ROUTER,
        program("kube-controller-manager"),
        f"--kubeconfig={config}",
        f"--controllers={','.join(_CONTROLLERS + more_controllers)}",
        "--leader-elect=false",
        "--secure-port=0",
        log="controllers",
    )
    api = httpx.Client(
        base_url=_SERVER,
        headers={"Authorization": f"Bearer {token}"},
        verify=ssl.create_default_context(cafile=certificate),
        trust_env=False,
        timeout=60,
    )
    network.enter_context(api)
    return api
