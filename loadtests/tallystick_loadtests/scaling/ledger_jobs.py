"""Measures the jobs of operators and providers with real processes, on a ledger of one node."""

import os
import sqlite3
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import psutil

from tallystick import AccountId, Client, Signer, SigningKey
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_cluster import manage
from tallystick_cluster.layout import ClusterLayout, free_addresses
from tallystick_cluster.membership import add_node
from tallystick_console.reports.projection_sync import FILE_NAME
from tallystick_gateway import open_gateway
from tallystick_gateway.settings import Console
from tallystick_loadtests.errors import BenchError
from tallystick_loadtests.gateway import running_gateway
from tallystick_loadtests.scaling.calls import COST, call_envelopes, plan_market
from tallystick_loadtests.scaling.costs import Cost, cost_so_far, peak_bytes
from tallystick_loadtests.session import running_cluster
from tallystick_loadtests.setup import pack_messages, submit_messages, submit_plan
from tallystick_node.admin.key_backup import back_up_keys

_TALLYSTICK: Final = Path(sys.executable).with_name("tallystick")
_POLL_S: Final = 0.05
_STALL_S: Final = 60
_OPEN_HOLDS: Final = 100
_HOLD_S: Final = 3_600


class LedgerJobs:
    """A provider's ledger and gateway. Run `jobs` in order: each builds on those before."""

    def __init__(self, layout: ClusterLayout, calls: int) -> None:
        self._layout, self._home, self._calls = layout, layout.directory, calls
        plan = plan_market(layout.ledger_id, layout.operator_key)
        submit_plan(layout, plan)
        self._population, provider = plan.population, plan.population.parties[-1]
        key_file = new_key_file(provider.seed, "provider", provider.principal)
        write_key_file(self._home / "keys" / "provider.key", key_file)
        back_up_keys(layout.node_directory(1))
        self._command("key add auditor --scope audit")
        with Client.from_profile(self._home) as client:
            settings = open_gateway(
                client,
                self._home / "gateway",
                unit=plan.unit.hex(),
                owner=Signer(key_file.key, provider.principal),
                routes={},
                commission="0",
                profile=self._home,
                listen=free_addresses(1)[0],
                console=Console(),
            )
        book = load_book(self._home)
        book.units[settings.unit] = UnitEntry(plan.unit, 0)
        book.save()
        self._account = AccountId(bytes.fromhex(settings.account))

    def jobs(self) -> list[Callable[[], dict[str, Cost]]]:
        return [self._fill, self._restart, self._gateway, self._reports, self._back_up, self._join]

    def _fill(self) -> dict[str, Cost]:
        if offers := self._population.offers:
            time.sleep(max(0, offers.priced_from_ns - time.time_ns()) / 1e9)
        envelopes = call_envelopes(self._population, self._account, self._calls)
        submit_messages(self._layout, pack_messages(envelopes))
        return {"accept the calls": self._node_cost(1)}

    def _restart(self) -> dict[str, Cost]:
        manage.kill_node(self._layout, 1)
        manage.start_all(self._layout)
        return {"start after a kill": self._node_cost(1)}

    def _gateway(self) -> dict[str, Cost]:
        this = psutil.Process()
        others = set(this.children())
        with running_gateway(self._home):
            (gateway,) = set(this.children()) - others
            started = cost_so_far(gateway)
            self._wait_for_console()
            (console,) = (x for x in gateway.children() if "tallystick_console" in x.cmdline())
            return {"start a gateway": started, "fill the console's cache": cost_so_far(console)}

    def _wait_for_console(self) -> None:
        cached, changed_s = 0, time.monotonic()
        while cached < self._calls:
            time.sleep(1)
            if (count := self._cached_charges()) > cached:
                cached, changed_s = count, time.monotonic()
            elif time.monotonic() - changed_s > _STALL_S:
                raise BenchError(f"the console stopped after {cached:,} of {self._calls:,} charges")

    def _cached_charges(self) -> int:
        uri = f"{(self._home / 'gateway' / FILE_NAME).absolute().as_uri()}?mode=ro"
        with suppress(sqlite3.OperationalError), closing(sqlite3.connect(uri, uri=True)) as cache:
            return int(cache.execute("SELECT count(*) FROM charge").fetchone()[0])
        return 0

    def _reports(self) -> dict[str, Cost]:
        consumer = self._population.parties[0]
        signer = Signer(SigningKey(consumer.seed), consumer.principal)
        accounts = consumer.account_ids[0], self._account
        with Client.from_profile(self._home) as client:
            for _ in range(_OPEN_HOLDS):
                client.holds.reserve(*accounts, COST, expires_in_s=_HOLD_S, signer=signer)
        return {
            "list open holds": self._command(f"hold list {self._account.hex()} -k provider"),
            "first bill": self._command("bill -k provider"),
            "next bill": self._command("bill -k provider"),
        }

    def _back_up(self) -> dict[str, Cost]:
        costs = {
            "first backup": self._command("backup backup -k auditor"),
            "next backup": self._command("backup backup -k auditor"),
            "audit": self._command("audit backup"),
        }
        manage.stop_nodes(self._layout)
        self._layout.node_directory(1).rename(self._home / "lost")
        costs["restore"] = self._command("restore backup node-1 --decide --yes -k operator")
        manage.start_all(self._layout)
        return costs | {"start after a restore": self._node_cost(1)}

    def _join(self) -> dict[str, Cost]:
        try:
            self._layout = add_node(self._layout)
            return {"join": self._node_cost(2)}
        finally:
            manage.stop_nodes(ClusterLayout.open(self._home))

    def _node_cost(self, raft_id: int) -> Cost:
        process = manage.process_of(self._layout, raft_id)
        if process is None:
            raise BenchError(f"node {raft_id} exited: {manage.log_tail(self._layout, raft_id)}")
        return cost_so_far(process)

    def _command(self, words: str) -> Cost:
        """Runs `tallystick`, and returns the cost of its own process."""
        log, peak = self._home / "command.log", 0
        environment = os.environ | {"TALLYSTICK_PROFILE": "."}
        with (
            log.open("w") as output,
            psutil.Popen(
                [_TALLYSTICK, *words.split()],
                cwd=self._home,
                env=environment,
                stdout=output,
                stderr=output,
            ) as process,
        ):
            while process.status() != psutil.STATUS_ZOMBIE:
                peak = max(peak, peak_bytes(process.pid))
                time.sleep(_POLL_S)
            cost = Cost(cost_so_far(process).cpu_s, peak)
        if process.returncode:
            raise BenchError(f"`tallystick {words}` failed: {log.read_text()}")
        return cost


def measure_ledger(directory: Path, calls: int) -> dict[str, Cost]:
    with running_cluster(directory, nodes=1) as layout:
        jobs = LedgerJobs(layout, calls).jobs()
        return {name: cost for job in jobs for name, cost in job().items()}
