"""What a real shop's node finds is listed, reaches the webhook, and goes with its printed cure."""

import re
from contextlib import AsyncExitStack, closing
from datetime import UTC, datetime

import pytest
from anyio.from_thread import start_blocking_portal
from tests.apps.console.conftest import eventually
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.apps.gateway.monitoring.webhook_receiver import SECRET, Receiver
from tests.cluster.shifted_shop import DAY_S, ShiftedShop
from tests.cluster.shop_guide import invoke

from tallystick import Client, SigningKey
from tallystick_cluster.layout import free_addresses
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.settings.webhook import SECRET_VARIABLE

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

# Alarms age with the shifted clock, and the file `ballast` nearly fills a disk of 1 TiB.
IN_THE_NODE = """
import os, sys, time, types
if "tallystick_node" in sys.orig_argv:
    from tallystick_node import limits
    limits.LASTING_ALARM_S = 0.5
    from tallystick_node.consensus import alarms
    alarms.time = types.SimpleNamespace(monotonic=lambda: time.clock_gettime(time.CLOCK_BOOTTIME))

    def statvfs(_):
        is_low = os.path.exists(os.path.dirname(__file__) + "/ballast")
        free = 2 * limits.MAX_MARGIN_BYTES if is_low else 1 << 39
        return os.statvfs_result((1, 1, 1 << 40, free, free, 0, 0, 0, 0, 0))

    os.statvfs = statvfs
"""


@pytest.fixture
def place(tmp_path, model):
    (tmp_path / "sitecustomize.py").write_text(IN_THE_NODE)
    with closing(ShiftedShop(tmp_path)) as made:
        made.environment |= {"PYTHONPATH": str(tmp_path), SECRET_VARIABLE: SECRET}
        made.open(model.url)
        yield made


@pytest.fixture
def receiver():
    made = Receiver(*free_addresses(1))
    made.is_answering.set()
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(AsyncExitStack()) as stack,
    ):
        portal.call(made.listen, stack)
        yield made


@pytest.mark.timeout(600)
def test_a_disk_an_alarm_a_quota_and_another_finding(place, receiver):
    def restart(leader, log_bytes, archive=""):
        text = original.replace("[work]", f"[work]\ndaily_log_bytes = {log_bytes}")
        (node / "node.toml").write_text(f"preferred_leader = {leader}\n{text}\n{archive}")
        place.close()
        assert place.start(), place.output

    def register(*numbers):
        """Each key counts as 256 KiB of log."""
        with Client.from_profile(place.shop.directory, key=gateway / "register.key") as client:
            for each in numbers:
                client.principals.register(SigningKey(bytes([each]) * 32))

    gateway, node = place.shop.gateway, place.shop.directory / "node-1"
    original = (node / "node.toml").read_text()
    with (gateway / "gateway.toml").open("a") as file:
        file.write(f'\n[webhook]\nurl = "http://{receiver.address}"\n')
    restart(leader=2, log_bytes=1_200_000, archive='[archive]\nurl = "none"\npoll_s = 0.5\n')

    (place.home / "ballast").touch()
    with cured(gateway, ProblemKind.NODE_DISK_LOW) as problem:
        eventually(lambda: problem.as_json() in receiver.of("problem"))
        eventually(place.sell)
        (place.home / "ballast").unlink()

    register(1, 2, 3, 4)
    with (
        cured(gateway, ProblemKind.NODE_ALARM, "alarm archive"),
        cured(gateway, ProblemKind.QUOTA_LOW, "Raise `daily_log_bytes` under `[work]`"),
        cured(gateway, ProblemKind.LEDGER_FINDING, "Set `preferred_leader`") as problem,
    ):
        assert "Check `url` in [archive]" in (node / "node.log").read_text()
        with place.keys():
            assert "is not a voter" in invoke(place.shop.directory, *words_of(problem))[1]
        restart(leader=1, log_bytes=12_000_000)
        register(5, 6, 7, 8, 9)
        eventually(lambda: not place.problems())


@pytest.mark.timeout(600)
def test_a_wrong_clock_and_log_time_that_is_ahead(place):
    def time_s(problem):
        text = re.search(r"\d{4}-\d\d-\d\d.[\d:]+", str(problem))[0]
        return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()

    def wait_until(then_s):
        place.pass_days((then_s - place.now_ns() / 1e9) / DAY_S + 450)

    gateway = place.shop.gateway
    place.set_error(900)  # past the certificate's end
    eventually(lambda: "has jumped" in (place.shop.directory / "node-1/node.log").read_text())
    with Client.from_profile(place.shop.directory, key=gateway / "meter.key") as client:
        eventually(lambda: not client.health(client.endpoints[0]).not_ready)
    place.set_error(0)
    with cured(gateway, ProblemKind.NODE_CLOCK):
        place.pass_days(601 / DAY_S)
    for _ in range(2):
        place.pass_days(250)
        eventually(place.sell)
    place.set_error(-450)
    with cured(gateway, ProblemKind.LOG_TIME_FAR_AHEAD) as problem:
        wait_until(time_s(problem) - 3_600)
        assert not place.sell()
        wait_until(time_s(problem) + 60)
        eventually(place.sell)
    with cured(gateway, ProblemKind.LOG_TIME_AHEAD) as problem:
        wait_until(time_s(problem) + 60)
    eventually(place.sell)
