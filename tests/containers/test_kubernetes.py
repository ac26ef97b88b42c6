"""The manual's commands and the Kubernetes manifests lead to paid calls that survive a rollout."""

import re
from decimal import Decimal

import aiohttp
import pytest
from tests.apps.gateway import postgresql
from tests.apps.gateway.fake_model import FakeModel
from tests.cluster.nodes import until_async
from tests.containers import kubelet
from tests.containers.callers import TOKEN_S, Callers, is_busy
from tests.containers.cluster import Cluster, running
from tests.containers.image import mounted
from tests.containers.workstation import GUIDE
from tests.machines.machine import LONG_TICKS
from tests.manual import prompted_commands, section
from tests.operations.model_server import model_server
from tests.operations.network import ROUTER_ADDRESS

from tallystick_gateway import limits

pytestmark = [pytest.mark.containers, pytest.mark.extended, pytest.mark.timeout(900)]

THREE_NODES, GATEWAYS, ONE_NODE, RESTART = map(prompted_commands, GUIDE.split("\n### ")[1:])
MONEY = [
    line
    for line in prompted_commands(section("operations/containers.md", "Docker Compose"))
    if re.match("tallystick (principal|unit|account|issue) ", line)
]
# Longer than the pause before SIGTERM and the default `stop_after_s` together.
LONG_CALL_S = 36


@pytest.fixture
def cluster(tmp_path):
    with mounted() as image, running(image, tmp_path) as started:
        yield started


@pytest.fixture
async def model(cluster):  # noqa: ARG001 - listens inside its router
    async with model_server(FakeModel(tokens=4_000, pause_s=TOKEN_S)) as started:
        yield started


@pytest.fixture
def database_url(cluster):  # noqa: ARG001 - listens inside its router
    with postgresql.running(f"{ROUTER_ADDRESS}:5432") as server:
        yield server.create_database()


async def open_shop(
    cluster: Cluster, namespace: str, commands: list[str], database_url: str = ""
) -> Callers:
    """Starts the gateways, and makes a first paid call."""
    (cluster.workstation / "gateway.env").write_text(
        f"TALLYSTICK_GATEWAY_SECRET={'s' * 32}\nTALLYSTICK_GATEWAY_DATABASE={database_url}\n"
    )
    ready = "kubectl rollout status statefulset/gateway"
    output = await cluster.type(namespace, *MONEY, *commands, ready)
    await cluster.await_services()
    (api_key,) = re.findall(r"sk-tally-\S+", output)
    callers = Callers(cluster.service_addresses()[f"gateway.{namespace}"], api_key)
    async with aiohttp.ClientSession() as http:
        assert await callers.stream(http, 5) == Decimal("0.00000405")  # with 7 input tokens
    return callers


async def check_balance(cluster: Cluster, namespace: str, callers: Callers) -> None:
    shown = await cluster.type(namespace, "tallystick account show acme.usd --json")
    assert str(int((50 - sum(callers.costs)) * 10**9)) in re.findall(r"\d+", shown)


def pods(cluster: Cluster, app: str) -> list[dict]:
    return cluster.items(f"/api/v1/pods?labelSelector=app=tallystick-{app}")


def check_time_limits(cluster: Cluster) -> None:
    """Checks the limits that a test cannot wait for."""
    for each in (*pods(cluster, "node"), *pods(cluster, "gateway")):
        probe = each["spec"]["containers"][0]["startupProbe"]
        assert probe["periodSeconds"] * probe["failureThreshold"] >= 3_600
    for each in pods(cluster, "gateway"):
        (container,) = each["spec"]["containers"]
        (calls_s,) = [int(x["value"]) for x in container["env"] if x["name"] == "STOP_AFTER_S"]
        hooks = container.get("lifecycle", {}).values()
        stop_s = sum(int(x["exec"]["command"][-1]) for x in hooks) + calls_s + limits.STOP_MARGIN_S
        assert each["spec"]["terminationGracePeriodSeconds"] > stop_s


def evict(cluster: Cluster, pod: dict) -> int:
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    url = f"/api/v1/namespaces/{namespace}/pods/{name}/eviction"
    return cluster.api.post(url, json=body).status_code


async def test_a_rollout_of_nodes_and_gateways_fails_no_call(cluster, model, database_url):
    cluster.add_namespace("shop")
    await cluster.type("shop", *THREE_NODES)
    callers = await open_shop(cluster, "shop", GATEWAYS, database_url)
    saved = await cluster.type("shop", "tar -tf ledger.tar")
    assert all(each in saved for each in ("operator.key", "shop.key", "keep/", "authority/"))
    assert ".zip" not in saved
    check_time_limits(cluster)
    apps = ("node", "gateway")
    before = {each["metadata"]["uid"] for app in apps for each in pods(cluster, app)}

    async with callers.calling(*[TOKEN_S] * 4, *[0.5] * 4, *[5] * 4):
        await until_async(lambda: len(callers.costs) > 20, "all customers to connect")
        async with callers.calling(LONG_CALL_S, LONG_CALL_S):  # the Service takes turns
            finished = (f"kubectl rollout status statefulset/{each}" for each in apps)
            await cluster.type("shop", *RESTART, *finished)
    print(f"{len(callers.costs)} calls were paid, and {len(callers.failures)} failed.")
    assert not callers.failures, "\n".join(map(repr, callers.failures))
    assert len(callers.costs) == len(model.asked) > 100
    assert len({x["metadata"]["uid"] for app in apps for x in pods(cluster, app)} - before) == 5
    await check_balance(cluster, "shop", callers)

    for app in apps:
        assert [evict(cluster, each) for each in pods(cluster, app)[:2]] == [201, 429]


async def found_ledger(cluster: Cluster, providers: str) -> None:
    """Starts a node in each provider's namespace. The last provider's files remain."""
    options = ""
    for number, name in enumerate(providers, 1):
        cluster.add_namespace(name)
        key = f"command tallystick key new {number}.key && cp {number}.key operator.key"
        await cluster.type(name, key, *(line.replace("2", str(number)) for line in ONE_NODE[:4]))
        options += f" --host node.{name} --request request-{number}.json"
    prepare = f"command tallystick prepare ledger --quorum 2{options}"
    bundles = await cluster.type(providers[0], prepare, "mv ledger/*.zip .")
    for number, name in enumerate(providers, 1):
        (fingerprint,) = re.findall(rf"node-{number}.zip\s+(\w+)", bundles)
        install = [line.replace("2", str(number)) for line in ONE_NODE[4:]]
        await cluster.type(name, *install, FINGERPRINT=fingerprint)
    for name in providers:
        await cluster.type(name, "kubectl rollout status statefulset/node")


async def test_providers_run_a_node_each_and_a_gateway_on_sqlite_pauses(cluster, model):
    await found_ledger(cluster, "abc")
    await cluster.type(
        "c",
        "tar -xf node.tar && test -d keep && cp operator.key node-profile",
        """sed -i 's/^key = .*/key = "operator.key"/' node-profile/tallystick.toml""",
        "tar -c node-profile | kubectl exec -i admin-0 -- sh -c 'tar -x; mv node-profile ledger'",
    )
    commands = [
        line.replace("-k gateway", "-k gateway-sqlite")
        for line in GATEWAYS
        if "gateway-1" not in line
    ]
    callers = await open_shop(cluster, "c", commands)
    check_time_limits(cluster)

    async with callers.calling(0.5, 1):
        rollout = (f"kubectl rollout {x} statefulset/gateway" for x in ("restart", "status"))
        await cluster.type("c", *rollout)
        paid = len(callers.costs)
        await until_async(lambda: len(callers.costs) > paid, "a call after the restart")
    print(f"Calls were refused for {callers.failures[-1][0] - callers.failures[0][0]:.1f} s.")
    # A connection that the Service still forwards to the deleted pod can time out instead.
    kinds = {type(error) for _, error in callers.failures} - {aiohttp.ConnectionTimeoutError}
    assert kinds == {aiohttp.ClientConnectorError}
    assert len(callers.costs) == len(model.asked)
    await check_balance(cluster, "c", callers)

    manifest = (cluster.workstation / "base/node.yaml").read_text().replace("node-2", "node-0")
    await cluster.type(
        "c",
        *re.findall(r"(?m)^#   (kubectl .+)", manifest),
        "kubectl exec node-0 -c setup -- sh -c 'while [ -e start ]; do sleep 1; done'",
        "kubectl delete configmap repair",
        "kubectl exec node-0 -c setup -- touch start",
        "kubectl wait --for=condition=Ready --timeout=2m pod/node-0",
    )


@pytest.mark.timeout(3_600)
async def test_a_real_kubelet_runs_the_pods_and_their_rollout(tmp_path):
    """The emulated machine stalls for longer than the gateway's timeouts, so it may refuse calls.

    Its readiness probe fails for the same reason, and a Service without a ready gateway refuses
    connections. But each call that reaches the model must finish, and be charged once.
    """
    token_s = 2
    with (
        kubelet.running(tmp_path) as cluster,
        postgresql.running(f"{ROUTER_ADDRESS}:5432") as database,
    ):
        async with model_server(FakeModel(tokens=4_000, pause_s=token_s)) as model:
            cluster.add_namespace("shop")
            settings = f"kubectl create secret generic node --from-literal={LONG_TICKS}"
            await cluster.type("shop", settings, *THREE_NODES)
            callers = await open_shop(cluster, "shop", GATEWAYS, database.create_database())
            before = {each["metadata"]["uid"] for each in cluster.items("/api/v1/pods")}
            callers.token_s = token_s
            async with callers.calling(LONG_CALL_S, LONG_CALL_S):
                finished = (f"kubectl rollout status statefulset/{x}" for x in ("node", "gateway"))
                await cluster.type("shop", *RESTART, *finished)
        print(f"{len(callers.costs)} calls were paid, and {len(callers.failures)} failed.")
        sent = [x for _, x in callers.failures if not isinstance(x, aiohttp.ClientConnectorError)]
        assert not {repr(error) for error in sent if not is_busy(error)}
        assert len(callers.costs) == len(model.asked) > 5
        await check_balance(cluster, "shop", callers)
        after = cluster.items("/api/v1/pods")
        assert len({each["metadata"]["uid"] for each in after} - before) == 5
        assert not any(x["status"]["containerStatuses"][0]["restartCount"] for x in after)
