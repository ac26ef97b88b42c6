"""Principals: `client.principals`.

shop = (await client.principals.register(key)).id
customer = await client.principals.onboard("customers/4711", "usd", daily_limit=5_000)
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from tallystick import limits
from tallystick.building.draft import Draft, build, require_amount
from tallystick.errors import AccessDenied, ConfigurationError, RecordRefused, TooLate, UnknownKey
from tallystick.keys.keyfile import KeyFile, Signer, existing_or_new, read_key_file, write_key_file
from tallystick.reading.quotas import Quotas, read_quotas
from tallystick.reading.row_codec import decode_present_rows
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import Confirmed, agreed, resolve_unit
from tallystick.resources.keys import Keys
from tallystick.results import Created
from tallystick.texts.address_book import require_name
from tallystick.texts.id_resolution import Party
from tallystick.texts.text_files import locked, read_json, sync_directory_if_supported, write_text
from tallystick.transport.nodes import GET_KEYS, GET_ROWS, LIST_CARDS, ReadMethod
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    PrincipalId,
    UnitId,
    ZoneId,
    joined_operator_principal,
)
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    Key,
    KeyOperation,
    Limit,
    LimitTarget,
    LimitWindow,
    Principal,
    PrincipalType,
    Scope,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    AdmissionRow,
    KeyRow,
    KeyStatus,
    Table,
    UnitControlRow,
)
from tallystick_proto.v1 import ledger_pb2

OWNER_FILE: Final = "owner.key"
SPEND_FILE: Final = "spend.key"
CUSTOMER_FILE: Final = "customer.json"
# The keys of CUSTOMER_FILE: the IDs, and the envelopes of pending steps.
_PRINCIPAL, _ACCOUNT, _REGISTER, _OPEN = "principal", "account", "register", "open"

_SECRET_DIRECTORY: Final = 0o700
_SECRET_FILE: Final = 0o600
# What outlives the key that created it. Holds, channels, debts, and given mandates and grants need
# an account, and accounts have their own check.
_LASTING: Final = {
    Table.LIMIT: "spending limits",
    Table.LIST: "lists",
    Table.RELATION: "relations",
}


@dataclass(frozen=True, slots=True)
class Customer:
    """An onboarded customer's account and spending key.

    Attributes:
        account: The account that holds the customer's funds.
        spender: The customer's SPEND key, for signing payments and holds.
    """

    account: AccountId
    spender: Signer

    @classmethod
    def load(cls, directory: Path | str) -> "Customer":
        """Loads a customer from the directory that `principals.onboard` wrote.

        Does not contact the ledger.

        Args:
            directory: The directory that was passed to `onboard`.

        Raises:
            ConfigurationError: Onboarding is missing or incomplete, or a file is corrupt.
        """
        home = _CustomerDirectory(Path(directory))
        noted = home.read()
        if _ACCOUNT not in noted or {_REGISTER, _OPEN} & noted.keys():
            raise ConfigurationError(
                f"No onboarded customer found in {home.path}.",
                advice="Check the path, or call `client.principals.onboard` first.",
            )
        spender = read_key_file(home.path / SPEND_FILE).signer(
            PrincipalId(bytes.fromhex(noted[_PRINCIPAL]))
        )
        return cls(AccountId(bytes.fromhex(noted[_ACCOUNT])), spender)


class Principals(Resource):
    """Registers principals, onboards customers and reads quotas."""

    async def register(
        self,
        key: SigningKey,
        principal_type: PrincipalType = PrincipalType.ORGANISATION,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[PrincipalId]:
        """Registers a new principal with `key` as its OWNER key, as an operator.

        Args:
            key: The new principal's key, which signs a proof of possession.
            principal_type: Organisation, individual, service or operator.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.

        Returns:
            The principal's ID. A new operator can act once the receipt's `missing_signatures` more
            operators have signed. See `client.orders`.

        Raises:
            AlreadyExists: The key is already registered.
        """
        ledger_id, public_key = self._connection.ledger_id, key.public_key

        def fill(draft: Draft) -> PrincipalId:
            if principal_type is PrincipalType.OPERATOR:  # all operators sign the same record
                principal = joined_operator_principal(ledger_id, public_key)
            else:
                principal = PrincipalId(draft.next_id())
            possession = prove_possession(key, ledger_id, principal)
            draft.add(build(Principal, principal_type, public_key, possession, principal))
            return principal

        return Created(*await self._connection.make(fill, signer, deadline_s))

    async def quotas(
        self,
        principal: Party | None = None,
        *,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> Quotas:
        """Returns how much of its quotas a principal has used, and what remains.

        Args:
            principal: Defaults to the signer's principal. Only AUDIT keys can read another's.
            stale: Whether to accept one node's possibly outdated response.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Raises:
            ConnectionFailed, AccessDenied: The read failed.
        """
        owner = self._connection.principal_id(principal, signer)
        key, deadline_s = self._connection.read_context(signer, deadline_s, owner)
        return await read_quotas(self._connection.reader, owner, key, deadline_s, stale=stale)

    async def take_over(
        self, throwaway: Signer, key: SigningKey, *, deadline_s: float | None = None
    ) -> Signer:
        """Makes `key` the only key of an empty principal that somebody else has registered.

        Emptiness is checked only after all other keys are revoked, so nobody can change it later.
        It may have received mandates, and be the issuer of units that nobody has used yet.
        Two nodes must agree on each read. Save `key` first: the call can then be repeated.

        Args:
            throwaway: The OWNER key that the principal was registered with.
            key: Your own new key.
            deadline_s: Timeout in seconds for each request.

        Raises:
            ConfigurationError: Somebody else has used the principal. Do not use it.
        """
        owner = Signer(key, throwaway.principal, throwaway.name)
        with suppress(RecordRefused, UnknownKey):  # an earlier call may have done it
            await Keys(self._connection).add(
                key, Scope.OWNER, signer=throwaway, deadline_s=deadline_s
            )
        try:
            found = await self._revoke_others(owner, deadline_s)
            found += await self._leftovers(owner, deadline_s)
        except (AccessDenied, UnknownKey):
            found = ["another owner, or does not exist"]
        if found:
            raise ConfigurationError(
                f"The invitation's principal cannot be trusted: it has {'; '.join(found)}.",
                advice="Tell the inviter, and ask for a new invitation.",
            )
        return owner

    async def _revoke_others(self, owner: Signer, deadline_s: float | None) -> list[str]:
        """Revokes the principal's other keys, and returns what is still wrong with its keys."""

        def revoke(others: list[KeyRow], draft: Draft) -> None:
            for row in others:
                draft.add(build(Key, KeyOperation.REVOKE, row.key, owner.principal))

        request = ledger_pb2.GetKeysRequest(principal=owner.principal)
        for _ in range(limits.TAKE_OVER_ROUNDS):
            data = await agreed(
                self._connection, GET_KEYS, request, lambda x: x.rows, owner, deadline_s
            )
            rows = decode_present_rows(KeyRow, data)
            active = {x.key: x for x in rows if x.status is KeyStatus.ACTIVE}
            own = active.pop(owner.public_key, None)
            if own is None or own.scope is not Scope.OWNER or own.until_ns:
                return ["your key with another scope or an expiry"]
            if len(rows) > limits.MAX_INVITER_KEYS:
                return [f"{len(rows)} keys"]
            if not active:
                return []
            with suppress(RecordRefused):  # the next round shows what is left
                await self._connection.make(partial(revoke, [*active.values()]), owner, deadline_s)
        return ["keys that could not be revoked"]

    async def _leftovers(self, owner: Signer, deadline_s: float | None) -> list[str]:
        """Returns what an invitation's principal has, besides keys, that makes it untrustworthy.

        Each item completes "it has" in the error message. The list is empty for an unused one.
        """
        rows, whose = ledger_pb2.GetRowsRequest, owner.principal
        reads: dict[str, tuple[ReadMethod[Any], Any]] = {
            "a pending key recovery": (GET_ROWS, rows(table=Table.RECOVERY, keys=whose)),
            "rate cards": (LIST_CARDS, ledger_pb2.ListCardsRequest(owner=whose)),
        }
        for table, what in _LASTING.items():
            reads[what] = GET_ROWS, rows(table=table, of=Table.PRINCIPAL, id=whose)
        found = [
            what
            for what, read in reads.items()
            if await agreed(self._connection, *read, lambda x: any(x.rows), owner, deadline_s)
        ]
        accounts = await self._accounts_of(Table.PRINCIPAL, whose, owner, deadline_s)
        if any(not row.flags & AccountFlags.ISSUANCE for row in accounts):
            return [*found, "accounts, which can have mandates, holds and debts"]
        return found + [
            f"already acted as the issuer of the unit {issuance.unit.hex()}"
            for issuance in accounts
            if await self._has_acted_as_issuer(issuance, owner, deadline_s)
        ]

    async def _has_acted_as_issuer(
        self, issuance: AccountRow, owner: Signer, deadline_s: float | None
    ) -> bool:
        """Whether the owner of a unit's issuance account has used its powers as the issuer.

        It has if it has issued money (a debit of that account), set a credit limit, admitted a
        netting member, or allowed its own replacement. Merely owning the account does not count,
        because any operator can make a principal an issuer.
        """
        read = partial(Confirmed(self._connection).rows, signer=owner, deadline_s=deadline_s)
        accounts = await self._accounts_of(Table.UNIT, issuance.unit, owner, deadline_s)
        admissions = await read(AdmissionRow, [row.account for row in accounts])
        (control,) = await read(UnitControlRow, [issuance.unit])
        return (
            issuance.debits_posted > 0
            or any(row.credit_limit for row in accounts)
            or any(admissions)
            or (control is not None and control.is_replaceable)
        )

    async def _accounts_of(
        self, table: Table, whose: bytes, owner: Signer, deadline_s: float | None
    ) -> list[AccountRow]:
        """Returns the accounts of a principal or a unit, with each page confirmed by two nodes.

        `table` is PRINCIPAL or UNIT, and says which kind of ID `whose` is.
        """
        found: list[AccountRow] = []
        request = ledger_pb2.GetRowsRequest(table=Table.ACCOUNT, of=table, id=whose)
        while True:
            rows, request.after = await agreed(
                self._connection, GET_ROWS, request, lambda x: (x.rows, x.next), owner, deadline_s
            )
            found += decode_present_rows(AccountRow, rows)
            if not request.after:
                return found

    async def onboard(
        self,
        directory: Path | str,
        unit: UnitId | str,
        *,
        name: str = "",
        daily_limit: int | None = None,
        principal_type: PrincipalType = PrincipalType.INDIVIDUAL,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Customer:
        """Registers a customer with an account and a spending key, idempotently.

        After an error or a crash, call it again with the same directory to resume. For an existing
        customer it only reads the files. Concurrent calls share one write of the address book.

        Args:
            directory: The directory for the customer's keys, created if missing. Do not build it
                from customer input, which could point anywhere.
            unit: The account's unit.
            name: An optional display name for statements and commands. It is added to the address
                book, with `NAME.UNIT` for the account.
            daily_limit: The most that the SPEND key may spend per UTC day, in minor units. None for
                no limit.
            principal_type: The type of principal to register.
            signer: An operator's signer.
            deadline_s: Timeout in seconds for each of the two envelopes.

        Raises:
            InvalidArgument: `name` is invalid or already taken.
            UnitNotFound: The unit does not exist.
            ConfigurationError: The files are corrupt or cannot be written.
            TooLate: The local clock is wrong.
        """
        if name:
            require_name(name)
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        limit = None if daily_limit is None else require_amount(daily_limit)
        operator = self._connection.signers.default if signer is None else signer
        home = _CustomerDirectory(Path(directory))
        prepare = partial(self._prepare_envelopes, home, unit, limit, operator, principal_type)
        renewed: set[str] = set()
        while True:
            noted = await asyncio.to_thread(home.update_state, prepare)
            step = next((each for each in (_REGISTER, _OPEN) if each in noted), None)
            if step is None:
                customer = await asyncio.to_thread(Customer.load, home.path)
                if name:
                    await self._ids.note_customer(name, customer.spender, customer.account, unit)
                return customer
            who = operator
            if step is _OPEN:
                owner = await asyncio.to_thread(read_key_file, home.path / OWNER_FILE)
                who = owner.signer(PrincipalId(bytes.fromhex(noted[_PRINCIPAL])))
            sealed = bytes.fromhex(noted[step])
            try:
                receipt = await self._connection.submitter.submit(
                    self._connection.parse_envelope(sealed, None, who), deadline_s
                )
                receipt.require_ok()
            except TooLate:  # it changed nothing and never will
                await asyncio.to_thread(home.discard_step, step, sealed)
                if step in renewed:  # a fresh envelope also expired, so the local clock is wrong
                    raise
                renewed.add(step)
            except RecordRefused:
                await asyncio.to_thread(home.discard_step, step, sealed)
                raise
            else:
                await asyncio.to_thread(home.done, step, sealed)

    def _prepare_envelopes(
        self,
        home: "_CustomerDirectory",
        unit: UnitId,
        limit: int | None,
        operator: Signer,
        principal_type: PrincipalType,
        noted: dict[str, str],
    ) -> dict[str, str]:
        """Creates the keys and signed envelopes that onboarding still lacks, so that they can be
        saved before anything is sent.
        """
        if _ACCOUNT in noted:
            return noted
        random_bytes = self._connection.environment.random_bytes
        if _PRINCIPAL in noted:
            principal = PrincipalId(bytes.fromhex(noted[_PRINCIPAL]))
            owner = read_key_file(home.path / OWNER_FILE)
        else:
            owner = existing_or_new(home.path / OWNER_FILE, home.path.name, random_bytes)
            draft = self._connection.draft(operator)
            principal = PrincipalId(draft.next_id())
            proof = prove_possession(owner.key, self._connection.ledger_id, principal)
            draft.add(build(Principal, principal_type, owner.key.public_key, proof, principal))
            noted = {_PRINCIPAL: principal.hex(), _REGISTER: draft.seal().envelope.hex()}
        spend = existing_or_new(home.path / SPEND_FILE, home.path.name, random_bytes)
        for file, key in ((OWNER_FILE, owner), (SPEND_FILE, spend)):
            held = KeyFile(key.key, principal, key.name)
            write_key_file(home.path / file, held, replace=True)
        draft = self._connection.draft(Signer(owner.key, principal, owner.name))
        account = draft.add_creating(build(Account, AccountOperation.OPEN, unit))
        _add_spend_key(draft, spend, unit, limit)
        return noted | {_ACCOUNT: account.hex(), _OPEN: draft.seal(atomic=True).envelope.hex()}


def _add_spend_key(draft: Draft, spend: KeyFile, unit: UnitId, limit: int | None) -> None:
    public_key, principal = spend.key.public_key, draft.signer.principal
    proof = prove_possession(spend.key, draft.ledger_id, principal)
    draft.add(build(Key, KeyOperation.ADD, public_key, principal, Scope.SPEND, proof))
    if limit is not None:
        of, utc = Limit.of_key(public_key), ZoneId(NO_ID)
        draft.add(build(Limit, LimitTarget.KEY, LimitWindow.DAY, of, unit, limit, utc))


class _CustomerDirectory:
    """A customer's directory, with its key files and onboarding state.

    Several processes can safely onboard the same customer concurrently.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._file = path / CUSTOMER_FILE

    def update_state(self, complete: Callable[[dict[str, str]], dict[str, str]]) -> dict[str, str]:
        """Applies the function `complete` to the saved onboarding state under a file lock, and
        returns the new state.
        """
        if not self.path.is_dir():
            self.path.mkdir(mode=_SECRET_DIRECTORY, parents=True, exist_ok=True)
            sync_directory_if_supported(self.path.parent)
        with locked(self._file):
            before = self.read()
            after = complete(before)
            if after != before:
                self._write(after)
        return after

    def done(self, step: str, sealed: bytes) -> None:
        """Removes the envelope of a completed onboarding step from the saved state."""
        self._update_step(step, sealed, (step,))

    def discard_step(self, step: str, sealed: bytes) -> None:
        """Discards a failed onboarding step, so that the next attempt signs a new envelope."""
        gone = (_PRINCIPAL, _REGISTER, _ACCOUNT, _OPEN) if step == _REGISTER else (_ACCOUNT, _OPEN)
        self._update_step(step, sealed, gone)

    def _update_step(self, step: str, sealed: bytes, gone: tuple[str, ...]) -> None:
        with locked(self._file):
            noted = self.read()
            if noted.get(step) == sealed.hex():  # otherwise another process has moved on
                self._write({name: value for name, value in noted.items() if name not in gone})

    def read(self) -> dict[str, str]:
        """Returns the saved state, which is empty if the file does not exist."""
        if not self._file.exists():
            return {}
        content = read_json(self._file)
        is_noted = isinstance(content, dict) and all(map(_is_hex, content.values()))
        if not is_noted or any(
            len(content[name]) != 2 * ID_BYTES for name in (_PRINCIPAL, _ACCOUNT) if name in content
        ):
            raise ConfigurationError(f"{self._file} is not a valid customer file.")
        return {str(name): value for name, value in content.items()}

    def _write(self, noted: dict[str, str]) -> None:
        try:
            write_text(self._file, json.dumps(noted, indent=2) + "\n", mode=_SECRET_FILE)
        except OSError as error:
            raise ConfigurationError(
                f"{self._file} cannot be written: {error.strerror}."
            ) from error


def _is_hex(value: object) -> bool:
    try:
        return isinstance(value, str) and bool(bytes.fromhex(value))
    except ValueError:
        return False
