"""Two ledgers of real nodes, companies with accounts on them, and relayers between them."""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Self

from tallystick import (
    AccountId,
    AsyncClient,
    Destination,
    HistoryFilter,
    HoldId,
    HoldRow,
    KeyFile,
    Kind,
    Outcome,
    Reserve,
    ReturnReason,
    Scope,
    Signer,
    SigningKey,
    UnitId,
    new_key_file,
    write_key_file,
)
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_bridge import Settings
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import ClusterLayout

MONEY = 10**10  # per account, in hundredths
HOLD_S = 4 * 86_400 + 600  # the default margin plus ten minutes
POLL_S, PATIENCE_S = 0.02, 60
_NUMBERS = count(1)


def make_ledger(home: Path, name: str, nodes: int, **terms: Any) -> ClusterLayout:
    return make_cluster(home / name, nodes, GenesisParameters(f"{name}.example", **terms))


@dataclass
class Party:
    signer: Signer
    account: AccountId


@dataclass
class Side:
    """A ledger with one unit of two decimals. Its client signs as the operator."""

    directory: Path
    client: AsyncClient
    bank: Signer
    unit: UnitId
    symbol: str

    @classmethod
    async def open(cls, directory: Path, symbol: str, client: AsyncClient | None = None) -> Self:
        client = client or AsyncClient.from_profile(directory)
        bank = await _register(client, directory, "bank")
        unit = (await client.units.create(symbol, exponent=2, issuer=bank.principal)).id
        book = load_book(directory)
        book.units[symbol] = UnitEntry(unit, 2)
        book.save()
        return cls(directory, client, bank, unit, symbol)

    async def party(self, name: str, money: int = MONEY) -> Party:
        signer = await _register(self.client, self.directory, name)
        return Party(signer, await self.account(signer, money))

    async def account(self, signer: Signer, money: int = 0) -> AccountId:
        account = (await self.client.accounts.open(self.unit, signer=signer)).id
        await self.issue(account, money)
        return account

    async def issue(self, account: AccountId, money: int) -> None:
        if money:
            await self.client.units.issue(self.unit, account, money, signer=self.bank)

    async def key(self, owner: Signer, scope: Scope) -> str:
        """Adds a key, and returns its name."""
        name = f"{owner.name}-{scope.name.lower()}"
        made = new_key_file(os.urandom(32), name, owner.principal)
        await self.client.keys.add(made.key, scope, signer=owner)
        write_key_file(self.directory / f"keys/{name}.key", made)
        return name

    async def balance(self, party: Party, account: AccountId | None = None) -> int:
        return await self.client.accounts.balance(account or party.account, signer=party.signer)

    async def reserve(
        self,
        payer: Party,
        agent: AccountId,
        price: int,
        destination: Destination | None,
        life_s: float = HOLD_S,
    ) -> HoldId:
        expires_ns = self.client.now_ns() + int(life_s * 10**9)
        draft = self.client.draft(payer.signer)
        hold = draft.add_creating(
            Reserve(payer.account, agent, price, expires_ns, destination=destination)
        )
        (await self.client.submit(draft.seal())).require_ok()
        return HoldId(hold)

    async def hold(self, payer: Party, hold: HoldId) -> HoldRow:
        (row,) = await self.client.holds.get([hold], signer=payer.signer)
        return row

    async def ended(self, payer: Party, hold: HoldId) -> Any:
        """Waits for a hold to end. Returns its CAPTURE, or the reason for its RELEASE."""

        async def end() -> Any:
            wanted = HistoryFilter((Kind.CAPTURE, Kind.RELEASE), Outcome.EXECUTED)
            history = self.client.history(payer.account, wanted=wanted, signer=payer.signer)
            return [each.record async for each in history if each.record.hold == hold]

        record = (await until(end))[-1]
        return ReturnReason(record.reason) if record.KIND is Kind.RELEASE else record


@dataclass
class Company:
    """A relayer's accounts on both ledgers, and its settings file."""

    name: str
    sides: tuple[Side, Side]
    parties: tuple[Party, Party]
    spares: tuple[AccountId, AccountId]

    @classmethod
    async def open(cls, south: Side, north: Side, money: int = MONEY) -> Self:
        name = f"agent{next(_NUMBERS)}"
        here, there = await south.party(name, money), await north.party(name, money)
        spares = await south.account(here.signer), await north.account(there.signer)
        return cls(name, (south, north), (here, there), spares)

    def lines(self, *, both_ways: bool = False, **terms: Any) -> dict[str, Any]:
        """Returns settings in which 1 USD buys 7 CNY, for a fee of 0.05."""
        names = [side.directory.name for side in self.sides]
        routes = {}
        for start, end in [(0, 1), (1, 0)][: 1 + both_ways]:
            here, there = self.sides[start].symbol, self.sides[end].symbol
            route = {
                "from": f"{self.parties[start].account.hex()}@{names[start]}",
                "to": f"{self.parties[end].account.hex()}@{names[end]}",
                "spare": self.spares[end].hex(),
                "rate": f"7 {here} = 1 {there}" if start else f"1 {here} = 7 {there}",
                "fee": f"0.05 {here}",
                "max_amount": f"1000 {there}",
            }
            routes[f"{names[start]}-{names[end]}"] = route | terms
        ledgers = {name: {"profile": name, "key": self.name} for name in names}
        return {"listen": "127.0.0.1:0", "ledgers": ledgers, "routes": routes}

    def write(self, lines: dict[str, Any], name: str = "") -> Path:
        text = [
            f"{key} = {json.dumps(it)}" for key, it in lines.items() if not isinstance(it, dict)
        ]
        for section in ("ledgers", "routes"):
            for title, table in lines[section].items():
                text.append(f"[{section}.{json.dumps(title)}]")
                text += [
                    f"{key} = {it.isoformat() if hasattr(it, 'isoformat') else json.dumps(it)}"
                    for key, it in table.items()
                    if it is not None
                ]
        file = self.sides[0].directory.parent / f"{name or self.name}.toml"
        file.write_text("\n".join(text) + "\n")
        return file

    def settings(self, **terms: Any) -> Settings:
        return Settings.load(self.write(self.lines(**terms) | {"metrics": "127.0.0.1:0"}))


async def until(ask: Callable[[], Awaitable[Any]], within_s: float = 0) -> Any:
    """Polls until the result is truthy, and returns it."""
    async with asyncio.timeout(within_s or PATIENCE_S):
        while not (answer := await ask()):  # noqa: ASYNC110 - another process does it
            await asyncio.sleep(POLL_S)
    return answer


async def _register(client: AsyncClient, directory: Path, name: str) -> Signer:
    key = SigningKey(os.urandom(32))
    principal = (await client.principals.register(key)).id
    made = KeyFile(key, principal, name)
    write_key_file(directory / f"keys/{name}.key", made, replace=True)
    return Signer(key, principal, name)
