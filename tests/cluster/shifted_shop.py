"""A real shop whose processes share a clock that the test moves: see shifted_clock.c."""

import json
import mmap
import os
import re
import shlex
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path

import httpx
from tests.apps.console.conftest import eventually
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.processes import TALLYSTICK

from tallystick_cluster.layout import free_addresses
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway import Settings
from tallystick_gateway.monitoring.problem_list import list_problems
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store import status
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import PROBLEMS

DAY_S = 86_400
_WITH_FREQUENT_CHECKS = """
from tallystick_cli import main
from tallystick_cluster.shop import limits
from tallystick_gateway import limits as gateway_limits
from tallystick_gateway.monitoring import expiry_scan
gateway_limits.KEEP_ALIVE_S = 1.0
gateway_limits.MAX_LAG_S = gateway_limits.RECEIPT_WAIT_S = 30.0  # the machine may stall
limits.NODE_CHECK_EVERY_S = limits.HEARTBEAT_EVERY_S = expiry_scan.EVERY_S = 1.0
main()
"""


class ShiftedShop:
    """Has one customer, ann, with 10 USD. Its keys are offline."""

    def __init__(self, home):
        self.home, self.shop, self.process = home, Shop(home / "shop"), None
        source, library = Path(__file__).with_name("shifted_clock.c"), home / "clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library, "-ldl"], check=True)
        with (home / "clock").open("w+b") as file:
            file.truncate(16)
            self._shift = memoryview(mmap.mmap(file.fileno(), 16)).cast("q")
        self.environment = os.environ | {"LD_PRELOAD": str(library), "SHIFTED_CLOCK": file.name}
        (self._address,) = free_addresses(1)

    def open(self, upstream, options="", prices="input=1,output=1"):
        first = f"{upstream} --price {prices} --listen {self._address} {options}"
        assert self.start(first), self.output
        added = self.run("gateway add-customer ann --managed --json")
        self._api_key = json.loads(added)["api_key"]
        self.run("top-up credit ann '10 USD' --id first")
        self._model = next(iter(Settings.load(self.shop.gateway).routes))
        self.shop.offline_folder.rename(self.home / "safe")
        eventually(self.sell)

    def now_ns(self):
        """Returns the right time."""
        return time.time_ns() + self._shift[0] * 10**9

    @property
    def origin(self):
        return f"http://{self._address}"

    def pass_seconds(self, count):
        self._shift[0] += count

    def pass_days(self, count):
        self._shift[0] += int(count * DAY_S)

    def set_error(self, days):
        self._shift[1] = days * DAY_S

    @property
    def output(self):
        return (self.home / "output").read_text()

    def start(self, options="", **variables):
        """Returns whether the shop has started."""
        command = [sys.executable, "-c", _WITH_FREQUENT_CHECKS, "shop", *shlex.split(options)]
        with (self.home / "output").open("w") as file:
            self.process = subprocess.Popen(
                command, cwd=self.home, env=self.environment | variables, stdout=file, stderr=file
            )
        deadline_s = time.monotonic() + 180
        while self.process.poll() is None and "Ctrl-C" not in self.output:
            assert time.monotonic() < deadline_s, self.output
            time.sleep(0.1)
        return self.process.poll() is None

    def close(self):
        if self.process:
            self.process.terminate()
            self.process.wait()

    def run(self, line, *, check=True):
        command, where = [TALLYSTICK, *shlex.split(line)], self.shop.directory
        done = subprocess.run(
            command, cwd=where, env=self.environment, capture_output=True, text=True, check=False
        )
        assert not (check and done.returncode), (line, done.stdout, done.stderr)
        return done.stdout

    @contextmanager
    def keys(self):
        (self.home / "safe").rename(self.shop.offline_folder)
        yield
        self.shop.offline_folder.rename(self.home / "safe")

    def follow(self, advice):
        self.run(re.search("`tallystick ([^`]*)`", str(advice))[1])

    def call(self, **fields):
        """Returns a context manager for the response to a call."""
        return httpx.stream(
            "POST",
            f"http://{self._address}/v1/chat/completions",
            json={"model": self._model, "messages": HELLO, "max_tokens": 5, **fields},
            headers={"x-api-key": self._api_key},
            trust_env=False,
            verify=False,
            timeout=60,
        )

    def sell(self):
        """Makes a call, and returns its cost, or 0 if it is refused."""
        with self.call() as reply:
            reply.read()
        return Decimal(reply.headers.get("x-tallystick-cost", "0").split()[0])

    def available(self):
        return Decimal(json.loads(self.run("gateway customer show ann --json"))["available"])

    def database(self):
        return closing(Database(self.shop.gateway, now_ns=self.now_ns))

    def problems(self):
        """Waits for two reports of the shop and of its gateway, and returns the list by kind."""
        with self.database() as database:
            reports = {}

            def has_reports():
                for row in status._read(database, PROBLEMS):
                    reports.setdefault(row.replica, set()).add(row.expires_at)
                return sum(len(each) >= 2 for each in reports.values()) >= 2

            eventually(has_reports)
            usual = ProblemKind.NO_BACKUP, ProblemKind.BACKUP_ON_OWN_DISK
            return {x.kind: x for x in list_problems(database) if x.kind not in usual}
