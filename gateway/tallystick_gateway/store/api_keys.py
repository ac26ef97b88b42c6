"""The gateway's API keys, which authenticate callers and determine who pays for their calls.

An API key is 32 random bytes behind a prefix. Only its SHA-256 is stored; with that much entropy it
needs no salt. Each key also says what authorizes its holds: an encrypted SPEND key of the customer,
or mandates, for which the providers' own keys are enough.

A customer can create child keys. A child pays like its parent, and has a copy of its restrictions
and discount. Each change to the parent reaches its children in the same transaction. Likewise, the
restrictions and the discount of a team's main key reach the keys of its members.

Earlier releases kept them in `api-keys.json` and `spend-keys/`. Those files are moved into the
database when it is opened.
"""

import hashlib
import logging
import re
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, fields, replace
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final

from pydantic import Field, field_validator
from sqlalchemy import ColumnElement

from tallystick import (
    AccountId,
    InvalidArgument,
    MandateId,
    PrincipalId,
    Signer,
    SigningKey,
)
from tallystick.environment import MACHINE
from tallystick.texts.address_book import require_name
from tallystick.texts.settings_files import Section
from tallystick.texts.text_files import locked, read_text
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.errors import ConfigurationError, NameTaken, NotFound, Rejected
from tallystick_gateway.settings import FILE_NAME, Name
from tallystick_gateway.store import audit_log, old_key_files
from tallystick_gateway.store.database import (
    URL_VARIABLE,
    Database,
    Row,
    WriteTransaction,
)
from tallystick_gateway.store.directory import is_in_use
from tallystick_gateway.store.schema import API_KEYS, CUSTOMERS

_LOG: Final = logging.getLogger("tallystick.gateway")
PREFIX: Final = "sk-tally-"
MAIN: Final = "*"  # the identity of the member that has a team's main key
_OLD_FILE: Final = "api-keys.json"
_ACCOUNT: Final = re.compile('^account = "([0-9a-f]{32})"', re.MULTILINE)  # as `init` writes it
_PRICE: Final = re.compile(r" *(input|output) *= *([0-9]{1,39}(?:\.[0-9]{1,39})?) *")
_SECRET_BYTES: Final = 32
_TAG_BYTES: Final = 16
FINGERPRINT_DIGITS: Final = 12  # of a hash, by which the audit log tells a key's secrets apart


class Restrictions(Section):
    """What an API key may do. 0 or an empty list means no restriction. See `ApiKey`."""

    expires_at: int = Field(default=0, ge=0, lt=1 << 33, strict=True)
    models: tuple[Annotated[str, Field(pattern=r"^[^\x00-\x1f]{1,256}$")], ...] = ()
    providers: tuple[Name, ...] = ()
    regions: tuple[Name, ...] = ()
    rate_limit: int = Field(default=0, ge=0, le=1_000_000_000, strict=True)
    max_price: str = ""

    @field_validator("max_price", mode="before")
    @classmethod
    def _normalize_max_price(cls, given: object) -> str:
        if isinstance(given, dict):
            parts = [f"{name}={_plain(price)}" for name, price in given.items()]
        else:
            parts = [] if given == "" else str(given).split(",")
        prices = {found[1]: found[2] for x in parts if (found := _PRICE.fullmatch(x))}
        if len(prices) != len(parts):
            raise ValueError("must be prices per million tokens, such as input=2,output=8")
        return ",".join(f"{name}={price}" for name, price in sorted(prices.items()))


_RECORDED: Final = (
    "spend_key",
    "parent",
    "label",
    "member",
    "is_lead",
    "discount",
    *Restrictions.model_fields,
)


@dataclass(frozen=True, slots=True)
class ApiKey:
    """An API key as it is stored. Ids are in hexadecimal, and times in seconds since 1970.

    Attributes:
        name: Its name; unique.
        hash: SHA-256 of the whole key.
        account: The account that pays.
        principal: That account's owner.
        spend_key: The public SPEND key that signs holds; empty under mandates.
        mandate: The mandate to the gateway's own provider, if there is one.
        made_at: When it was created.
        revoked_at: When it was revoked; 0 until then.
        discount: Its discount on the prices of routes, in basis points.
        tag: The random `end_user` of its holds. It stays the same when the key is rotated.
        mandates: Its mandates to other providers, as pairs of principal and mandate.
        expires_at: When it stops working; 0 for never.
        models: The models that it may call; empty for all.
        providers: The providers that may serve it; empty for all.
        regions: The regions in which it may be served; empty for all.
        rate_limit: Its calls per minute, over all workers; 0 for no limit.
        parent: The tag of its parent; empty unless it is a child key.
        label: What the customer calls a child key.
        max_price: Its price ceiling per million tokens, as in `input=2,output=8`; empty for none.
        member: The identity of the team member that it belongs to, if any.
        is_lead: Whether its logins may manage its team.
        is_paused: Whether the seller has paused its customer.
    """

    name: str
    hash: str
    account: str
    principal: str
    spend_key: str = ""
    mandate: str = ""
    made_at: int = 0
    revoked_at: int = 0
    discount: int = 0
    tag: str = ""
    mandates: tuple[tuple[str, str], ...] = ()
    expires_at: int = 0
    models: tuple[str, ...] = ()
    providers: tuple[str, ...] = ()
    regions: tuple[str, ...] = ()
    rate_limit: int = 0
    parent: str = ""
    label: str = ""
    max_price: str = ""
    member: str = ""
    is_lead: bool = False
    is_paused: bool = False

    @property
    def family(self) -> str:
        """The tag under which a key and its children share their rate limits."""
        return self.parent or self.tag

    @property
    def is_valid(self) -> bool:
        """Whether the key is neither revoked nor expired."""
        return self.is_valid_at(MACHINE.now_ns())

    def is_valid_at(self, now_ns: int) -> bool:
        return not self.revoked_at and not 0 < self.expires_at * 10**9 <= now_ns


class ApiKeys:
    """The API keys in a gateway's database. Running gateways apply changes within a second.

    All methods block, and can raise `DatabaseUnavailable`.
    """

    def __init__(self, directory: Path, *, database: Database | None = None) -> None:
        """Opens the keys of the gateway in a directory.

        Raises:
            ConfigurationError: The database's settings or an old key file are invalid.
        """
        self.database = database or Database(Path(directory), is_visitor=True)
        path = Path(directory) / _OLD_FILE
        if self.database.is_remote or path.exists():
            self._check_directory(path.parent)
        if path.exists():
            with locked(path):
                self._import(path)

    def make(
        self, name: str, payer: Payer, restrictions: Restrictions | None = None, discount: int = 0
    ) -> str:
        """Creates an API key that spends a customer's money, and returns its secret.

        Args:
            name: Its name.
            payer: The account, with a SPEND key or mandates. Give each SPEND key a daily limit: a
                thief of the database and its secret can spend no more than that.
            restrictions: What it may do.
            discount: Its discount in basis points.

        Raises:
            InvalidArgument: The name is invalid.
            ConfigurationError: It is taken.
        """
        secret = new_secret()
        key = ApiKey(
            require_name(name),
            hash_of(secret),
            payer.account.hex(),
            payer.principal.hex(),
            made_at=self.database.now_s(),
            discount=discount,
            **_mandates_of(payer),
            **dict(restrictions or Restrictions()),
        )
        with self.database.change() as change:
            self.require_free(name)
            self.insert(change, [(key, payer.signer)])
        return secret

    def make_child(self, parent: ApiKey, label: str) -> str:
        """Creates a child key with a random name, and returns its secret.

        Raises:
            InvalidArgument: The label is invalid, or the parent is a child key or has too many.
            NameTaken: A child that is not revoked has this label.
            NotFound: The parent has expired, or was revoked or rotated.
        """
        label, secret = " ".join(label.split()), new_secret()
        if not (label.isprintable() and 0 < len(label) <= limits.MAX_LABEL_CHARACTERS):
            raise InvalidArgument(
                f"Invalid label. Expected 1 to {limits.MAX_LABEL_CHARACTERS} printable characters."
            )
        with self.database.change() as change:  # so that the parent cannot change meanwhile
            found = self.find_by_hash(parent.hash)
            if found is None or not found[0].is_valid_at(self.database.now_ns()):
                raise NotFound(f"The API key {parent.name} is no longer valid.")
            parent, payer = found
            if parent.parent:
                raise InvalidArgument("A child key cannot create keys.", advice="Use its parent.")
            _check_new_child(self.children(parent), label)
            name = f"key-{MACHINE.random_bytes(_TAG_BYTES).hex()}"
            child = replace(parent, name=name, hash=hash_of(secret), made_at=self.database.now_s())
            child = replace(child, parent=parent.tag, label=label, tag="", is_lead=False)
            self.insert(change, [(child, payer.signer)])
        return secret

    def children(self, parent: ApiKey) -> list[ApiKey]:
        """Returns a key's children, including revoked ones, in order of creation."""
        return self.select(parent=parent.tag)

    def require_free(self, name: str) -> None:
        """Checks that a name can be used for a new API key.

        Raises:
            InvalidArgument: It is invalid.
            ConfigurationError: A key has it. The name of a revoked key can be used again.
        """
        if self.select(name=require_name(name), revoked_at=0):
            raise _name_taken_error(name)

    def rotate(self, name: str) -> str:
        """Replaces an API key's secret and returns the new secret. Its children are revoked,
        because a thief of the old secret could have created them. All else stays the same.

        Raises:
            ConfigurationError: There is no such key, or it is revoked.
        """
        secret = new_secret()
        with self.database.change() as change:
            key, seed = self._load_key_and_seed(name)
            if key.revoked_at:
                raise ConfigurationError(
                    f"The API key {name} is revoked.",
                    advice="Create it again with `tallystick gateway new-key --customer`.",
                )
            old, key = key, replace(key, hash=hash_of(secret))
            sealed = self.database.cipher(change).encrypt(seed, asdict(key))
            self._update(change, name, hash=key.hash, sealed=sealed)
            self._update_children(change, key, revoked_at=self.database.now_s())
            _record(change, "key.rotated", old, fingerprint=old.hash[:FINGERPRINT_DIGITS])
        return secret

    def replace_payer(self, payer: Payer, renew: Callable[[Payer], Payer]) -> None:
        """Changes the mandates or the SPEND key of a payer's API key, and of its parent and that
        key's children. Their secrets, logins and calls stay.
        """
        account = payer.account.hex()
        with self.database.change() as change:
            families = {x.family for x in self.select(account=account, tag=payer.tag.hex())}
            for key, old in self.find(account=account):
                if key.family in families:
                    self.set_payer(change, key, renew(old))

    def set_payer(self, change: WriteTransaction, key: ApiKey, new: Payer) -> None:
        seed, public = (new.signer.key.seed, new.signer.public_key) if new.signer else (b"", b"")
        values = _mandates_of(new) | {"spend_key": public.hex()}
        sealed = self.database.cipher(change).encrypt(seed, asdict(key) | values)
        self._update(change, key.name, sealed=sealed, **values)
        if not key.parent:
            _record(change, "key.payer_changed", key, **values)

    def revoke(self, name: str) -> ApiKey:
        """Revokes an API key and its children. Running calls are allowed to finish.

        Raises:
            ConfigurationError: There is no such key.
        """
        return self._update_row(name, revoked_at=self.get(name).revoked_at or self.database.now_s())

    def set_discount(self, name: str, discount: int) -> None:
        """Sets an API key's discount in basis points (below 10,000), from its next call on.

        Raises:
            ConfigurationError: There is no such key.
        """
        self._update_row(name, discount=discount)

    def restrict(self, name: str, restrictions: Restrictions) -> ApiKey:
        """Changes those restrictions of an API key that were passed to `Restrictions`.

        Raises:
            ConfigurationError: There is no such key.
        """
        return self._update_row(name, **restrictions.model_dump(exclude_unset=True))

    def get(self, name: str) -> ApiKey:
        """Returns a key by its name.

        Raises:
            ConfigurationError: There is no such key.
        """
        found = self.select(name=name) if name.isprintable() else []
        if not found:
            raise NotFound(f"API key {name} not found.")
        return found[0]

    def all(self) -> list[ApiKey]:
        """Returns all API keys, in order of creation."""
        return self.select()

    def page(self, after: str, size: int) -> list[ApiKey]:
        """Returns the API keys whose names follow `after`."""
        name = API_KEYS.c.name
        return [*map(_key_of, self.database.rows(API_KEYS, name > after, order=[name], limit=size))]

    def is_spend_key_used(self, key: ApiKey) -> bool:
        """Whether an API key that is not revoked has the same SPEND key."""
        return bool(self.select(spend_key=key.spend_key, revoked_at=0))

    def signer(self, key: ApiKey) -> Signer | None:
        """Returns the SPEND key that signs an API key's holds, or None if the API key pays under
        mandates.
        """
        return self.payer_of(key.name).signer

    def payer_of(self, name: str) -> Payer:
        """Returns who pays for the API key with this name."""
        return _payer(*self._load_key_and_seed(name))

    def payer(self, secret: str) -> tuple[str, Payer] | None:
        """Returns the name and the payer of the API key with this secret, or None if the secret is
        invalid.
        """
        return self.payer_by_hash(hash_of(secret))

    def payer_by_hash(self, hashed: str) -> tuple[str, Payer] | None:
        """Returns an API key's name and payer, given the SHA-256 of its secret in hex."""
        found = self.find_by_hash(hashed)
        if found and found[0].is_valid_at(self.database.now_ns()):
            return found[0].name, found[1]
        return None

    def find_by_hash(self, hashed: str) -> tuple[ApiKey, Payer] | None:
        """Returns the API key with this hash and its payer, unless it is unknown or revoked."""
        return next(iter(self.find(hash=hashed)), None)

    def find(
        self,
        *conditions: ColumnElement[bool],
        **equal: Any,  # noqa: ANN401 - values of columns
    ) -> list[tuple[ApiKey, Payer]]:
        """Returns the matching keys that are not revoked, each with its payer."""
        rows = self.database.rows(API_KEYS, *conditions, revoked_at=0, **equal)
        return [*map(_with_payer, self.database.decrypted(API_KEYS, rows))]

    def select(self, **equal: Any) -> list[ApiKey]:  # noqa: ANN401
        rows = self.database.rows(API_KEYS, **equal)
        return [_key_of(row) for row in sorted(rows, key=lambda each: each["position"])]

    def _load_key_and_seed(self, name: str) -> tuple[ApiKey, bytes]:
        rows = self.database.rows(API_KEYS, name=name) if name.isprintable() else []
        for row, seed in self.database.decrypted(API_KEYS, rows):
            return _key_of(row), seed
        raise NotFound(f"API key {name} not found.")

    def _update(self, change: WriteTransaction, name: str, /, **values: object) -> None:
        rows = self.database.rows(API_KEYS, name=name)
        self.database.put(change, API_KEYS, rows, revision=change.revision, **values)

    def _update_children(self, change: WriteTransaction, key: ApiKey, /, **values: object) -> None:
        rows = self.database.rows(API_KEYS, parent=key.tag, revoked_at=0)
        self.database.put(change, API_KEYS, rows, revision=change.revision, **values)

    def _update_row(self, name: str, **values: object) -> ApiKey:
        with self.database.change() as change:
            key = self.get(name)
            if key.parent and "revoked_at" not in values:
                raise ConfigurationError(
                    f"{name} is a child key, which has its parent's restrictions and discount.",
                    advice="Change the parent.",
                )
            self._update(change, name, **values)
            self._update_children(change, key, **values)
            if key.member == MAIN and "revoked_at" not in values:
                self._update_members(change, key, self.get(name))
            if new := {x: value for x, value in values.items() if value != getattr(key, x)}:
                action = "key.revoked" if "revoked_at" in new else "key.changed"
                _record(change, action, key, before={x: getattr(key, x) for x in new}, after=new)
        return self.get(name)

    def _update_members(self, change: WriteTransaction, old: ApiKey, new: ApiKey) -> None:
        """What a member has inherited from the main key follows that. The rest only narrows."""
        rows, lifted = (
            self.database.rows(API_KEYS, account=old.account, revoked_at=0),
            Restrictions(),
        )
        for row in (each for each in rows if each["member"] and each["name"] != old.name):
            own = _key_of(row)
            same = {x: none for x, none in lifted if getattr(own, x) == getattr(old, x)}
            values = inherit(replace(own, **same), new)
            self.database.put(change, API_KEYS, [row], revision=change.revision, **values)

    def insert(
        self, change: WriteTransaction, keys: Iterable[tuple[ApiKey, Signer | None]]
    ) -> None:
        cipher, rows, keys = self.database.cipher(change), [], [*keys]
        accounts = {key.account for key, _ in keys}
        known = {x: row for x in accounts for row in self.database.rows(CUSTOMERS, account=x)}
        for index, (key, signer) in enumerate(keys):
            state = known[key.account]["state"] if key.account in known else ""
            if state not in {"", "paused"}:
                raise closed_error(known[key.account]["name"])
            row = asdict(key) | {
                "is_paused": bool(state),
                "spend_key": signer.public_key.hex() if signer else "",
                "tag": (key.member and key.tag) or MACHINE.random_bytes(_TAG_BYTES).hex(),
                "position": change.revision << 24 | index,
                "revision": change.revision,
            }
            rows.append(row | {"sealed": cipher.encrypt(signer.key.seed if signer else b"", row)})
            given = {x: row[x] for x in _RECORDED if row[x]}
            _record(change, "key.created", _key_of(row), **given)
        self.database.put(change, API_KEYS, rows)
        first = {row["account"]: row for row in reversed(rows)}  # its name becomes the customer's
        new = [x for id_, x in first.items() if id_ not in known]
        self.database.put(change, CUSTOMERS, new)
        for row in new:
            audit_log.record(change, "customer.created", row["name"], account=row["account"])

    def _check_directory(self, directory: Path) -> None:
        """Prevents moving or adding keys to another gateway's database, and taking the key files
        from a running gateway of an earlier release.
        """
        bound = self.database.bound_account()
        if bound is None and is_in_use(directory) and (directory / _OLD_FILE).exists():
            raise ConfigurationError(
                f"A gateway of an earlier release is running in {directory}.",
                advice="Restart it with this release first.",
            )
        if bound and self.database.is_remote and (directory / FILE_NAME).exists():
            own = _ACCOUNT.search(read_text(directory / FILE_NAME))
            if own and own[1] != bound:
                raise ConfigurationError(
                    f"The database does not belong to the gateway in {directory}.",
                    advice=f"Correct --dir, or {URL_VARIABLE}.",
                )

    def _import(self, path: Path) -> None:
        """Moves the keys of an earlier release into the database. A key that cannot be moved stays
        in the file, and is tried again next time.
        """
        if not path.exists():  # another process was faster
            return
        entries, moved, left = old_key_files.read(path, ApiKey), [], []
        with self.database.change(is_bulk=True) as change:
            known = {each.name: each.hash for each in self.all()}
            hashes = {*known.values()}
            for entry, key in entries:
                if key.hash in hashes:
                    continue
                try:
                    if key.name in known:
                        raise _name_taken_error(key.name)
                    moved.append((key, old_key_files.signer(path, entry)))
                except (ConfigurationError, ValueError) as error:
                    _LOG.error("The API key %s stays in %s, unused: %s", key.name, path, error)
                    left.append(entry)
            self.insert(change, moved)
        old_key_files.keep_only(path, [entry for entry, _ in entries], left)


def hash_of(secret: str) -> str:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def _record(change: WriteTransaction, action: str, key: ApiKey, /, **details: object) -> None:
    audit_log.record(change, action, key.name, account=key.account, tag=key.tag, **details)


def inherit(own: ApiKey, main: ApiKey) -> dict[str, Any]:
    """Returns a member's restrictions within those of its team's main key, and its discount."""
    values: dict[str, Any] = {"discount": main.discount}
    for name in ("models", "providers", "regions"):
        mine, teams = getattr(own, name), getattr(main, name)
        common = tuple(x for x in mine if x in teams) or ("none",)  # an empty list allows all
        values[name] = common if mine and teams else mine or teams
    for name in ("expires_at", "rate_limit"):
        values[name] = min(filter(None, (getattr(own, name), getattr(main, name))), default=0)
    return values | {"max_price": main.max_price or own.max_price}


def closed_error(customer: str) -> Rejected:
    return Rejected("The customer %(name)s is closed.", name=customer)


def _plain(price: object) -> object:
    """Writes a float without an exponent."""
    return f"{Decimal(str(price)):f}" if isinstance(price, float) else price


def _mandates_of(payer: Payer) -> dict[str, Any]:
    return {
        "mandate": "" if payer.mandate is None else payer.mandate.hex(),
        "mandates": tuple((to.hex(), mandate.hex()) for to, mandate in payer.mandates),
    }


def new_secret() -> str:
    return PREFIX + MACHINE.random_bytes(_SECRET_BYTES).hex()


def _name_taken_error(name: str) -> NameTaken:
    return NameTaken(
        f"API key {name} already exists.",
        advice=f"To replace its secret, run `tallystick gateway rotate {name}`.",
    )


def _check_new_child(children: list[ApiKey], label: str) -> None:
    labels = [each.label for each in children if not each.revoked_at]
    if label in labels:
        raise NameTaken(f"A key with the label {label} already exists.")
    if len(labels) >= limits.MAX_CHILD_KEYS:
        raise InvalidArgument(
            f"An API key can have at most {limits.MAX_CHILD_KEYS} child keys.", advice="Revoke one."
        )
    if len(children) >= limits.MAX_CHILD_KEYS_EVER:
        raise InvalidArgument(
            f"An API key can create at most {limits.MAX_CHILD_KEYS_EVER:,} child keys in total, "
            "including revoked ones.",
            advice="Ask the seller for a new API key.",
        )


def _key_of(row: Row) -> ApiKey:
    values = {each.name: row[each.name] for each in fields(ApiKey)}
    values["mandates"] = [*map(tuple, values["mandates"])]
    lists = {name: tuple(value) for name, value in values.items() if type(value) is list}
    return ApiKey(**values | lists | {x: bool(values[x]) for x in ("is_lead", "is_paused")})


def _with_payer(decrypted: tuple[Any, bytes]) -> tuple[ApiKey, Payer]:
    row, seed = decrypted
    key = _key_of(row)
    return key, _payer(key, seed)


def _payer(key: ApiKey, seed: bytes) -> Payer:
    principal = PrincipalId(bytes.fromhex(key.principal))
    return Payer(
        AccountId(bytes.fromhex(key.account)),
        principal,
        Signer(SigningKey(seed), principal, key.name) if seed else None,
        MandateId(bytes.fromhex(key.mandate)) if key.mandate else None,
        key.discount,
        tuple(
            (PrincipalId(bytes.fromhex(a)), MandateId(bytes.fromhex(b))) for a, b in key.mandates
        ),
        bytes.fromhex(key.tag),
    )
