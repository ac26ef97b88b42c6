"""Cuts the power of a ledger's machines under load, and checks the ledger after each cut."""

import random
from collections.abc import Callable, Collection

from tests.machines.ledger import Ledger
from tests.machines.machine import SLOW_S, Machine, boot, cut_power
from tests.machines.payers import Payers
from tests.machines.power_switch import PowerSwitch


class Trial:
    def __init__(self, ledger: Ledger, switch: PowerSwitch) -> None:
        self.ledger, self.switch, self.payers = ledger, switch, Payers(ledger)
        self.cut_count, self._generator = 0, random.Random(1)

    @property
    def machines(self) -> list[Machine]:
        return list(self.ledger.machines.values())

    def await_some_payments(self) -> None:
        self.payers.await_more(self._generator.randint(50, 200))

    def restore_power(self, *machines: Machine) -> None:
        self.payers.stop()
        boot(*machines)
        self.ledger.await_nodes()

    def check(self, moment: str) -> None:
        self.payers.check()
        self.ledger.check_digests()
        self.cut_count += 1
        print(f"Cut {self.cut_count}, {moment}: {len(self.payers.acknowledged):,} payments so far")

    def cut_leader(self) -> None:
        with self.payers.paying():
            self.await_some_payments()
            cut_power(leader := self.ledger.machines[self.ledger.leader()])
            self.await_some_payments()
            self.restore_power(leader)
        self.check("the leader")

    def cut_all_and_boot_the_leader_last(self) -> None:
        with self.payers.paying():
            self.await_some_payments()
            leader = self.ledger.machines[self.ledger.leader()]
            cut_power(*self.machines)
            self.restore_power(*(each for each in self.machines if each is not leader))
        self.payers.check()
        self.restore_power(leader)
        self.check("all, with the leader back last")

    def cut_all_at(
        self,
        step: str,
        cause: Callable[[], object] = lambda: None,
        occurrence: int = 1,
        watched: Collection[Machine] = (),
    ) -> None:
        with self.payers.paying():
            self.await_some_payments()
            self.switch.cut_at(step, self.machines, occurrence, watched)
            cause()
            assert self.switch.allow_cut(SLOW_S), f"no node has reached: {step}"
            self.restore_power(*self.machines)
        self.check(f"all, {step}")

    def check_health(self) -> None:
        """Verifies the whole log with a backup, and checks that `status` finds no problem."""
        self.ledger.command("key add auditor --scope audit")
        self.ledger.command("backup archive -k auditor")
        self.ledger.command("status --check --digest")
