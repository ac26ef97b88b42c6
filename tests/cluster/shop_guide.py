"""Follows the shop's two pages with their own commands, on one machine or on separate hosts."""

import json
import os
import re
import shlex
import shutil
import subprocess
import threading
import time
from contextlib import ExitStack, chdir, contextmanager, nullcontext, suppress
from decimal import Decimal
from pathlib import Path

import httpx
import psutil
import pytest
from anyio.from_thread import start_blocking_portal
from tests.apps.console.browsing import Visitor
from tests.apps.console.conftest import eventually
from tests.apps.gateway import fake_model
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.monitoring.cures import cured
from tests.apps.gateway.processes import TALLYSTICK
from typer.testing import CliRunner

from tallystick import TallystickError
from tallystick_cli import app
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.manage import kill_node
from tallystick_cluster.shop import limits, nodes
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_node.config import NodeConfig

DOCS = Path(__file__).parents[2] / "docs"
PRICE = ("--price", "input=0.15,output=0.60")
_PROCESSES: dict[Path, subprocess.Popen] = {}  # the running shops, by working directory


def run(directory, *words):
    return subprocess.run(
        [TALLYSTICK, *words], cwd=directory, capture_output=True, text=True, check=False
    )


def invoke(directory, *words):
    """Runs a command in this process. Returns its exit code, and its output with any error."""
    with chdir(directory):
        done = CliRunner().invoke(app, words)
    if not isinstance(done.exception, TallystickError | SystemExit | None):
        raise done.exception
    if done.exit_code:
        return done.exit_code, f"{done.output}{done.exception}"
    return 0, done.stdout if "--json" in words else done.output


@contextmanager
def running_shop(directory, *words):
    """Yields what the command has printed, and the seller's link."""
    command = [TALLYSTICK, "shop", *words]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as process:
        _PROCESSES[directory] = process
        try:
            said = ""
            while "Ctrl-C" not in said:
                said += (line := process.stdout.readline())
                assert line, said
            yield said, re.search(r"http\S+#\w+", said)[0]
        finally:
            process.terminate()
    assert _PROCESSES.pop(directory, None) is None or process.returncode == 0


@contextmanager
def model_server(port=0):
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(fake_model.running(port=port)) as server,
    ):
        yield server


@pytest.fixture(scope="module")
def model():
    with model_server() as server:
        yield server


class Host:
    """A machine with a home directory. `enter` moves the thread to its network, if it has one."""

    def __init__(self, home, enter=nullcontext):
        self.home, self.shop, self.enter = home, home / "shop", enter
        home.mkdir()

    def attempt(self, line, directory):
        """Returns a command's exit code and output."""
        if self.enter is nullcontext:
            return invoke(directory, *shlex.split(line))
        with self.enter():
            done = run(directory, *shlex.split(line))
        return done.returncode, done.stdout + (done.stderr if done.returncode else "")

    def succeed(self, line):
        code, output = self.attempt(line, self.shop if self.shop.exists() else self.home)
        assert code == 0, (line, output)
        return output

    def lose_first_of_three_nodes(self):
        """First waits for the proof of the third node's promotion, which needs the first node."""
        shop = Shop(self.shop)

        def knows_all_nodes():
            if self.enter is nullcontext:  # sooner than the running shop does
                nodes.refresh_members(shop)
            return len(nodes._known_members(shop.layout).addresses) == 3

        eventually(knows_all_nodes)
        kill_node(shop.layout, 1)
        shutil.rmtree(self.shop / "node-1")

    def lose(self):
        """Kills all processes of the shop, and takes its folder away. Then a minute passes."""
        parent = psutil.Process(_PROCESSES.pop(self.home).pid)
        parent.suspend()
        processes = [*parent.children(recursive=True), parent]
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        eventually(lambda: all(map(_has_ended, processes)))
        files = BackupFiles.of_shop(Shop(self.shop.rename(self.home / "lost")).state)
        heartbeat = files.read_heartbeat()
        assert heartbeat.is_running
        earlier_ns = heartbeat.time_ns - limits.HEARTBEAT_FRESH_S * 10**9
        files.write_heartbeat(heartbeat.model_copy(update={"time_ns": earlier_ns}))


def _has_ended(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1
    return True


class Guide:
    """A seller with one customer, ann."""

    def __init__(self, directory, upstream, backup):
        (self._listen,) = free_addresses(1)
        self.origin, self._upstream = f"http://{self._listen}", upstream
        self.model = self._api_key = ""
        self._paid = []  # the time and cost of each call
        self._saved_ns = 0
        (directory / "safe").mkdir()
        self._text = (
            "".join((DOCS / part / "shop.md").read_text() for part in ("guides", "operations"))
            .replace("\\\n", "")
            .replace("http://127.0.0.1:8080", self.origin)
            .replace("http://127.0.0.1:8000/v1", upstream)
            .replace("/backup/shop", backup)
            .replace("/media/safe", str(directory / "safe"))
        )

    def line(self, start):
        """Returns the guide's only command that starts with these words, without `tallystick`."""
        (found,) = re.findall(rf"^(?:tallystick )?({start} ?[^#\n]*)", self._text, re.MULTILINE)
        return found.strip()

    def shell(self, directory, *starts):
        for start in starts:
            subprocess.run(shlex.split(self.line(start)), cwd=directory, check=True)

    def cost(self, host, model=""):
        """Makes a call, and returns its cost, or 0 if it fails."""
        body = {"model": model or self.model, "messages": HELLO}
        headers = {"x-api-key": self._api_key}
        options = {"trust_env": False, "verify": False, "timeout": 60}
        with host.enter(), suppress(httpx.TransportError):
            url = f"{self.origin}/v1/chat/completions"
            reply = httpx.post(url, json=body, headers=headers, **options)
            cost = Decimal(reply.headers.get("x-tallystick-cost", "0").split()[0])
            self._paid.append((time.time_ns(), cost))
            return cost
        return 0

    @contextmanager
    def start(self, host, line):
        with host.enter(), running_shop(host.home, *shlex.split(line)[1:]) as printed:
            yield printed

    def _sell_first_call(self, host):
        added = host.succeed(self.line("gateway add-customer"))
        self._api_key = re.search(r"sk-tally-\w+", added)[0]
        for _ in range(2):
            host.succeed(self.line("top-up credit"))
        variables = {"PATH": os.environ["PATH"], "API_KEY": self._api_key, "MODEL": self.model}
        replies = []

        def is_sold():
            output = subprocess.check_output(["sh", "-c", self.line("curl")], env=variables)
            replies.append(json.loads(output))
            return "tallystick" in replies[-1]

        eventually(is_sold)
        left = 10 - Decimal(replies[-1]["tallystick"]["cost"].split()[0])
        eventually(lambda: str(left) in host.succeed(self.line("gateway customer show")))

    @contextmanager
    def open(self, host):
        """Follows the tutorial, and leaves the shop running."""
        with self.start(host, f"{self.line('shop http')} --listen {self._listen}") as (said, _):
            self.model = re.search(r"^  (\S+): input", said, re.MULTILINE)[1]
            self._sell_first_call(host)
            link = re.search(r"http\S+#\w+", host.succeed(self.line("console link")))[0]
            seller = Visitor(self.origin, link)
            eventually(lambda: "has no backup" in seller.get("/overview").text)
        with ExitStack() as stack:
            with cured(host.shop / "gateway", ProblemKind.NO_BACKUP):
                said, link = stack.enter_context(self.start(host, self.line("shop --backup")))
            assert re.findall(r"^  shop/(\w+)", said, re.MULTILINE) == ["keys"]
            self.shell(host.shop, "mv keys")
            online = {each.stem for each in host.shop.rglob("*.key")}
            assert online == {"meter", "price", "register", "float", "auditor"}
            assert not [*host.shop.rglob("ca-key.pem")]
            assert NodeConfig.load(host.shop / "node-1").archive is None  # which would delete log
            eventually(lambda: self.cost(host))
            yield said, link

    def take_provider(self, host, seller, lab):
        (lab.home / "lab.json").write_bytes(seller.post("/providers/invite", name="lab").content)
        offer = f"--upstream {self._upstream} --model other --price input=1,output=1"
        lab.succeed(f"gateway join lab.json {offer}")
        file = lab.home / "lab.provider.json"
        assert "The offer of lab" in seller.post("/providers/accept", file=file.read_text()).text
        host.succeed(f"gateway add-provider {file}")

    def lose_under_load(self, host, next_host):
        self.shell(next_host.home, "mkdir", "cp -a")
        stop = threading.Event()

        def call():
            while not stop.wait(0.1):
                self.cost(host)

        load = threading.Thread(target=call)
        load.start()
        try:
            self._saved_ns = time.time_ns()
            eventually(lambda: Shop(host.shop).progress.complete_ns > self._saved_ns)
            code, said = next_host.attempt(self.line("shop --restore") + " -y", next_host.home)
            assert (code, "The shop still runs" in said) == (1, True), said
            assert time.time_ns() - Shop(host.shop).progress.complete_ns < 120 * 10**9
            host.lose()
        finally:
            stop.set()
            load.join()

    @contextmanager
    def restore(self, host):
        line = self.line("shop --restore")
        _, said = host.attempt(line, host.home)
        assert re.search(r"has the calls up to 2\d\d\d-.*add --yes", said, re.DOTALL), said
        assert [each.name for each in host.shop.iterdir() if each.name[0] != "."] == ["keys"]
        with self.start(host, f"{line} --yes") as printed:
            shown = json.loads(host.succeed("gateway customer show ann --json"))
            assert Decimal(shown["limit"]["monthly"]["amount"]) == 5
            saved = sum(cost for time_ns, cost in self._paid if time_ns < self._saved_ns)
            assert 9 < Decimal(shown["available"]) <= 10 - saved < 10
            eventually(lambda: self.cost(host))
            yield printed

    def check_that_the_original_does_not_sell(self, host):
        (host.home / "lost").rename(host.shop)
        for line in ("shop", "shop --release"):
            code, said = host.attempt(line, host.home)
            assert (code, "was restored elsewhere" in said) == (1, True), said
        shutil.rmtree(host.shop)
