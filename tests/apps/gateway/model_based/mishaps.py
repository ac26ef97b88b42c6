"""Two replicas, and the mishaps that can befall them: kills, races, and restores in any order.

The reference is what was authorized and what was spent. What is enforced is read from the ledger's
own state, and confirmed by payments. Only budgets in total are used, so that no window ends.
"""

import asyncio
import re
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count
from math import inf
from random import Random

import pytest
from tests.apps.gateway.conftest import Place
from tests.apps.gateway.model_based import fake_restores

from tallystick import AsyncClient, KeyRefused, LimitExceeded, LimitWindow, TallystickError
from tallystick_gateway import ApiKeys
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers import custody
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.repair import Repairs
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.problems.errors import NameTaken, Rejected
from tallystick_gateway.store import audit_log, maintenance
from tallystick_gateway.store.database import Database
from tallystick_ledger.spec import key_chains

UNMANAGED, DEFAULT_BUDGET = "own", 25


class KilledError(Exception):
    """The process has died."""


class MishapModel:
    """A subject is a member's API key, or with `limit ` before it a team, by its name.

    Attributes:
        authorized: The most that a repair may allow each subject.
        expected: What each subject's limit may be, unless a problem is listed. It is missing where
            a restore of the database has lost that knowledge.
        spent: What the ledger has kept of each member's spending, by member ID.
    """

    def __init__(self, place: Place, client: AsyncClient, monkeypatch, seed: object) -> None:
        self.random = Random(str(seed))
        self.log: list[str] = []
        self.authorized: dict[str, float] = defaultdict(int)
        self.expected: dict[str, set[float]] = {}
        self.spent = Counter[str]()
        self.is_repaired = True
        self._place, self._client, self._cluster = place, client, place.market.cluster
        self._settings = place.settings(register_key="../operator.key")
        self._owner = None
        self._numbers = count(1)
        self._ledger_backups, self._database_backups, self._seeds = [], [], []
        self._revoked_secrets: list[str] = []
        self._secrets: dict[str, str] = {}
        self._seen_alerts: set[str] = set()
        self._steps_to_live = inf
        self._is_database_restored = False
        self._add_kill_points(monkeypatch)
        self._open()

    def _add_kill_points(self, monkeypatch) -> None:
        """A process can die before each envelope, and before each write to the database."""

        def mortal(function):
            def call(*arguments, **options):
                self._steps_to_live -= 1
                if self._steps_to_live < 0:
                    raise KilledError
                return function(*arguments, **options)

            return call

        monkeypatch.setattr(AsyncClient, "submit", mortal(AsyncClient.submit))
        monkeypatch.setattr(Database, "change", mortal(Database.change))

    def _open(self) -> None:
        self.replicas = [
            Customers(self._client, ApiKeys(self._place.directory), self._settings) for _ in "ab"
        ]

    def close(self) -> None:
        for replica in self.replicas:
            replica.database.close()

    @property
    def keys(self) -> ApiKeys:
        return self.replicas[0].keys

    def _service(self, team: str) -> Customers:
        """Returns any replica, or for the unmanaged team a command that has its OWNER key."""
        replica = self.random.choice(self.replicas)
        owner = self._owner if team == UNMANAGED else None
        return Customers(replica.client, replica.keys, replica.settings, owner)

    def names(self, *, are_revoked: bool = False) -> list[str]:
        """Returns the members' API keys, which are named TEAM.NUMBER."""
        newest = {key.name: key for key in self.keys.all() if "." in key.name and key.member}
        return [name for name, key in newest.items() if bool(key.revoked_at) == are_revoked]

    def teams(self) -> list[str]:
        return sorted({key.name for key in self.keys.all() if key.member == "*"})

    def some_amount(self) -> int:
        return self.random.randrange(5, 100)

    async def attempt(self, operation: str, *arguments, kill_after: float = inf) -> None:
        """Only an operation between a mishap and its repair may be refused."""
        self.log.append(
            f"{operation}{arguments}" + f", killed at {kill_after}" * (kill_after < inf)
        )
        self._steps_to_live = kill_after
        try:
            await getattr(self, operation)(*arguments)
        except KilledError:
            self.is_repaired = False
        except TallystickError as error:
            self.log.append(f"  refused: {error}")
            if self.is_repaired:
                raise
        finally:
            self._steps_to_live = inf

    async def _authorize(self, subject: str, amount: int, request) -> object:
        try:
            result = await request
        except KilledError:  # it may take effect
            self.authorized[subject] = max(self.authorized[subject], amount)
            self.expected.get(subject, set()).add(amount)
            raise
        self.authorized[subject], self.expected[subject] = amount, {amount}
        return result

    # Requests

    async def add_team(self, name: str = "") -> None:
        name, files = name or f"team{next(self._numbers)}", []
        service, amount = self._service(name), 10 * self.some_amount()
        self.authorized[name] = inf  # the main key has no budget
        details = CustomerDetails(name, limit={"total": amount})
        request = service.create(details, hand_over=files.append if name == UNMANAGED else None)
        team, _ = await self._authorize(f"limit {name}", amount, request)
        self._owner = files[0].signer() if files else self._owner
        await service.set_default_budget(team, {"total": DEFAULT_BUDGET})

    async def add_member(self, team: str, amount: int, name: str = "") -> None:
        name = name or f"{team}.{next(self._numbers)}"
        await self._authorize(name, amount, self._add(name, {"total": amount}))

    async def _add(self, name: str, budget: dict) -> None:
        service = self._service(team := name.partition(".")[0])
        new = NewMember("", budget, name)
        ((_, self._secrets[name]),) = await service.add(await service.customer(team), [new])
        assert self._limits(name), f"{name} was handed out, but cannot pay"

    async def add_again(self, name: str) -> None:
        """The seller accepts the budget that the member has."""
        try:
            await self._add(name, {})
        except Rejected as error:
            if "does not know it" not in error.message:
                raise
            await self.add_member("", self.some_amount(), name)
        if name not in self.expected:
            self.authorized[name] = max(self.authorized[name], self._in_force()[name])

    async def revoke(self, name: str) -> None:
        try:
            await self.random.choice(self.replicas).revoke(name)
        finally:
            if self.keys.get(name).revoked_at:
                self._revoked_secrets.append(self._secrets.get(name, ""))

    async def revoke_while_adding(self, name: str) -> None:
        async def add() -> None:
            while not revoking.done():
                with suppress(NameTaken):
                    return await self.add_again(name)
            return await self.add_again(name)

        revoking = asyncio.create_task(self.random.choice(self.replicas).revoke(name))
        await asyncio.gather(revoking, add())
        assert self._limits(name), f"the revocation of its predecessor has killed {name}"

    async def reuse_a_copys_name(self, team: str) -> None:
        self.keys.make_copy(name := f"{team}.{next(self._numbers)}", team)
        await self.revoke(name)
        await self._authorize(name, DEFAULT_BUDGET, self._add(name, {}))
        assert (self._in_force().get(name), self.keys.get(name).is_lead) == (DEFAULT_BUDGET, False)

    async def set_budget(self, name: str, amount: int) -> None:
        service = self._service(team := name.partition(".")[0])
        request = service.set_budget(await service.customer(team), name, {"total": amount})
        await self._authorize(name, amount, request)

    async def set_limit(self, team: str, amount: int) -> None:
        service = self._service(team)
        request = service.set_limit(await service.customer(team), {"total": amount})
        await self._authorize(f"limit {team}", amount, request)

    async def rotate_custody(self) -> None:
        file = self._place.directory / f"seed-{next(self._numbers)}"
        custody.export_seed(self.keys.database, file)
        new = self.random.randbytes(32)
        self._seeds += [custody.read_seed(file), new]
        try:
            await custody.replace_seed(self.replicas[0], new)
        except KilledError:  # the runbook says to repeat it
            self._steps_to_live = inf
            await custody.replace_seed(self.replicas[0], new)

    async def spend(self, name: str) -> None:
        """Pays a part of what the ledger's state allows, after one unit more has been refused."""
        market, payer = self._place.market, self.keys.payer_of(name)
        if not (limits := self._limits(name)):
            return
        left = min(max(0, row.amount - row.used) for row in limits)
        await market.client.units.issue(market.unit, payer.account, left + 1, signer=market.payer)
        accounts = payer.account, market.payee_account
        with pytest.raises((LimitExceeded, KeyRefused)):
            await market.client.payments.transfer(*accounts, left + 1, signer=payer.signer)
        if part := left // 2:
            await market.client.payments.transfer(*accounts, part, signer=payer.signer)
            self.spent[self.keys.get(name).member_id] += part

    # Mishaps

    async def back_up_ledger(self) -> None:
        self._ledger_backups.append((fake_restores.back_up_ledger(self._cluster), +self.spent))

    async def back_up_database(self) -> None:
        self._database_backups.append(self._place.directory / f"backup-{next(self._numbers)}")
        maintenance.back_up(self.keys.database, self._database_backups[-1])

    async def restore_ledger(self, age: int = 0) -> None:
        backup, spent = self._ledger_backups[-1 - age % len(self._ledger_backups)]
        fake_restores.restore_ledger(self._cluster, backup)
        self.spent, self.is_repaired = +spent, False

    async def restore_database(self, age: int = 0) -> None:
        self.close()
        backup = self._database_backups[-1 - age % len(self._database_backups)]
        fake_restores.restore_database(self._place.directory, backup)
        self._open()
        self.is_repaired, self._is_database_restored = False, True
        self.expected.clear()
        self._revoked_secrets.clear()

    # The repair

    async def start(self) -> None:
        """Starts both replicas at once. No repair may grant more than was last authorized."""

        async def start_one(replica: Customers) -> None:
            repairs = Repairs(replica, lambda: asyncio.sleep(0))
            await repairs.catch_up()
            await repairs.finish_pending()

        before = self._in_force()
        try:
            for result in await asyncio.gather(
                *map(start_one, self.replicas), return_exceptions=True
            ):
                if result:
                    raise result
        finally:
            for subject, amount in self._in_force().items():
                most = max(before.get(subject, 0), self.authorized[subject])
                assert amount <= most, f"the repair has given {subject} {amount}, not {most}"

    async def repair(self) -> None:
        """Starts the gateway, and follows its advice until there is none."""
        for _ in range(4):
            await self.start()
            alerts = self._new_alerts()
            self._check_shown(await self._shown(skipping={team for team, _ in alerts}))
            if self._is_database_restored:  # nobody knows any more what was authorized
                for subject, amount in self._in_force().items():
                    self.authorized[subject] = max(self.authorized[subject], amount)
            if not alerts:
                break
            if any("custody recover" in text for _, text in alerts):
                await self._recover_custody()
            for team, text in alerts:
                self.log.append(f"  {team}: {text}")
                await self._follow(team, text)
        else:
            pytest.fail("the advice does not cure the problems")
        self.is_repaired, self._is_database_restored = True, False

    def _new_alerts(self) -> list[tuple[str, str]]:
        found = audit_log.latest(self.keys.database, "alert.lost_change", 1_000)
        new = [each for each in found if each.id not in self._seen_alerts]
        self._seen_alerts.update(each.id for each in new)
        return [(each.subject, each.text("problem")) for each in reversed(new)]

    async def recover(self) -> None:
        await custody.recover(self.replicas[0], self._seeds[-1], gap=5)

    async def _recover_custody(self) -> None:
        for seed in dict.fromkeys(self._seeds):
            await custody.recover(self.replicas[0], seed, gap=5)
        await self.rotate_custody()

    async def _follow(self, team: str, text: str) -> None:
        found = re.search(r"(?:budget|key|mandate) of ([\w.]+?)\.? ", text)
        name = found[1] if found else ""
        if "is revoked too" in text and name == team:
            await self._new_main_key(team)
        if any(x in text for x in ("custody recover", "is revoked too", "with nothing spent")):
            return
        if name and self.keys.get(name).revoked_at:
            return
        if "Revoke that API key, and add it again" in text:
            assert re.search(f"Once a main key is revoked, .* replace-key {team}`", text)
            await self.revoke(name)
            try:
                await self._add(name, {}) if name != team else await self._new_main_key(team)
            except Rejected:
                await self.add_member(team, self.some_amount(), name)
        elif name:
            await self.set_budget(name, self.some_amount())
        else:
            assert "its limit" in text, text
            await self.set_limit(team, 10 * self.some_amount())

    async def _new_main_key(self, team: str) -> None:
        service = self._service(team)
        await service.replace_key(await service.customer(team))

    # What must hold

    async def check(self) -> None:
        """Checks a gateway without unhandled mishaps."""
        self._check_shown(await self._shown())
        in_force = self._in_force()
        for name in self.names():
            assert name in in_force, f"{name} cannot pay, and no problem says so"
        for subject, amount in in_force.items():
            expected = self.expected.get(subject, {amount})
            assert amount in expected, f"{subject} has {amount}, not one of {expected}"
        assert not any(map(self.keys.payer, self._revoked_secrets))

    async def _shown(self, skipping=()) -> list:
        service = self.replicas[0]
        teams = [await service.customer(name) for name in {*self.teams()} - {*skipping}]
        return [await service.state(team) for team in teams]

    def _check_shown(self, states: list) -> None:
        """A limit that is shown is enforced, and counts all that the ledger has kept."""
        for state in states:
            for each in state.members:
                name = each.key.name
                if not (enforced := self._limits(name)):
                    continue
                shown = [*each.budget.values()]
                shown += [] if name in state.uncovered else state.limit.values()
                assert all(row in enforced for row in shown), f"{name} is not bound by {shown}"
                used, spent = enforced[0].used, self.spent[each.member.id]
                assert used >= spent or self._is_listed_as_restarted(name), (name, spent, used)

    def _is_listed_as_restarted(self, name: str) -> bool:
        found = audit_log.latest(self.keys.database, "alert.lost_change", 1_000)
        if is_listed := any(f"what {name} has spent" in x.text("problem") for x in found):
            del self.spent[self.keys.get(name).member_id]
        return is_listed

    def _limits(self, name: str) -> list:
        """Returns the limits in total of an API key, nearest first. Without any, it cannot pay."""
        state, signer = self._cluster.ledger.state, self.keys.payer_of(name).signer
        row = state.keys.get(signer.public_key)
        if not (row and key_chains.is_active(row, 0) and row.principal == signer.principal):
            return []
        rows = {x.subject: x for x in state.limits.members(row.principal) if _is_total(x)}
        return [rows[key] for key in key_chains.delegation_chain(state, row.key) if key in rows]

    def _in_force(self) -> dict[str, float]:
        """Returns the limits of the subjects that can pay."""
        found = {}
        for name in (*self.teams(), *self.names()):
            if limits := self._limits(name):
                own, *above = (inf if x.amount >= UNLIMITED else x.amount for x in limits)
                found[name] = own
                found[f"limit {name.partition('.')[0]}"] = above[-1] if above else inf
        return found


def _is_total(row) -> bool:
    return row.window is LimitWindow.TOTAL
