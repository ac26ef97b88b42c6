"""The gateway's API keys, which authenticate callers and determine who pays for their calls.

An API key is 32 random bytes behind a prefix. Only its SHA-256 is stored; with that much entropy it
needs no salt. Each key is one secret of a member: the member's own key, a copy that the seller
made, or a child key, which has its parent's terms and ends with its parent.

This module has the operations that need only the database. See `customers/teams.py` for the others.

Earlier releases kept them in `api-keys.json` and `spend-keys/`. Those files are moved into the
database when it is opened.
"""

import logging
import re
from collections.abc import Callable, Iterable
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import Any, Final

from sqlalchemy import ColumnElement

from tallystick import InvalidArgument, Signer
from tallystick.texts.address_book import require_name
from tallystick.texts.text_files import locked, read_text
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken, NotFound
from tallystick_gateway.settings import FILE_NAME
from tallystick_gateway.store import (
    customers,
    key_changes,
    key_rows,
    members,
    old_key_files,
    terms,
)
from tallystick_gateway.store.changes import reload_keys
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import URL_VARIABLE, Database, WriteTransaction
from tallystick_gateway.store.directory import is_in_use
from tallystick_gateway.store.key_changes import PREFIX, hash_of, new_secret
from tallystick_gateway.store.key_rows import UNKNOWN_SECRET, ApiKey, LoadedKey, StoredKey
from tallystick_gateway.store.members import MAIN, Member, new_id
from tallystick_gateway.store.schema import API_KEYS
from tallystick_gateway.store.terms import Restrictions, Terms

__all__ = ["MAIN", "PREFIX", "ApiKey", "ApiKeys", "Ends", "Restrictions", "hash_of", "new_secret"]

_LOG: Final = logging.getLogger("tallystick.gateway")
_OLD_FILE: Final = "api-keys.json"
_ACCOUNT: Final = re.compile('^account = "([0-9a-f]{32})"', re.MULTILINE)  # as `init` writes it
FINGERPRINT_DIGITS: Final = 12  # of a hash, by which the audit log tells a key's secrets apart
# The fields of `ApiKey` that are no column of its row.
_DERIVED: Final = {*ApiKey.__dataclass_fields__} - {*API_KEYS.columns.keys()} | {"label"}


class Ends(Enum):
    """Which other keys stop working when a key's secret is replaced."""

    NOTHING = auto()
    CHILDREN = auto()
    MADE_KEYS = auto()  # see `ApiKeys.end_made_with`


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
        member = Member("", payer.account.hex(), payer.principal.hex()).with_payer(payer)
        key = ApiKey(
            require_name(name),
            hash_of(secret),
            member.account,
            member.principal,
            mandate=member.mandate,
            mandates=member.mandates,
            made_at=self.database.now_s(),
            discount=discount,
            **terms.given(restrictions),
        )
        with self.database.change() as change:
            self.insert(change, [(key, payer.signer)])
        return secret

    def make_copy(self, name: str, original: str, restrictions: Restrictions | None = None) -> str:
        """Creates another API key for a key's member, and returns its secret. The copy starts with
        the terms that were set for the original alone, except for those that are passed.

        Raises:
            ConfigurationError: The name is taken, or the original is revoked or a child key.
        """
        given = terms.given(restrictions)
        with self.database.change() as change:
            old = self._load(original).stored
            if old.revoked_at:
                raise ConfigurationError(f"The API key {original} is revoked.")
            if old.parent:  # the copy would outlive the parent
                raise ConfigurationError(f"{original} is a child key.", advice="Use its parent.")
            copy = StoredKey(
                name,
                old.account,
                old.member_id,
                terms={**old.terms, **given},
                kept_terms=terms.without(old.kept_terms, given),
            )
            (secret,) = key_changes.issue(change, [copy])
            made = self.get(name)
            if reason := key_rows.why_unusable(made, self.database.now_s()):
                raise ConfigurationError(
                    f"A copy of {original} could make no call, because {reason}.",
                    advice=f"Change the terms of {original} first, or add a member instead.",
                )
            return secret

    def make_child(self, parent: ApiKey, label: str) -> str:
        """Creates a child key with a random name, and returns its secret.

        Raises:
            InvalidArgument: The label is invalid, or the parent is a child key or has too many.
            NameTaken: A child that is not revoked has this label.
            NotFound: The parent has expired, or was revoked or rotated.
        """
        label = " ".join(label.split())
        if not (label.isprintable() and 0 < len(label) <= limits.MAX_LABEL_CHARACTERS):
            raise InvalidArgument(
                f"Invalid label. Expected 1 to {limits.MAX_LABEL_CHARACTERS} printable characters."
            )
        with self.database.change() as change:  # so that the parent cannot change meanwhile
            found = self.find_by_hash(parent.hash)
            if found is None or not found[0].is_valid_at(self.database.now_ns()):
                raise NotFound(f"The API key {parent.name} is no longer valid.")
            parent = found[0]
            if parent.parent:
                raise InvalidArgument("A child key cannot create keys.", advice="Use its parent.")
            _check_new_child(self.children(parent), label)
            child = StoredKey(
                f"key-{new_id()}", parent.account, parent.member_id, parent=parent.tag, label=label
            )
            return key_changes.issue(change, [child])[0]

    def children(self, parent: ApiKey) -> list[ApiKey]:
        """Returns a key's children, including revoked ones, in order of creation."""
        return self.select(parent=parent.tag)

    def made_with(self, key: ApiKey) -> list[ApiKey]:
        """Returns the unrevoked keys that whoever had a key's secret may know: its children, the
        keys that it added or rotated as a lead, and those that were made with any of them.
        """
        others = [each for each in self.select(account=key.account) if each.tag != key.tag]
        makers = {key.tag}
        while True:
            made = [each for each in others if each.parent in makers or each.made_by in makers]
            if makers.issuperset(each.tag for each in made):
                break
            makers.update(each.tag for each in made)
        active = [each for each in made if not each.revoked_at]
        # A key that somebody else has created again has its predecessor's tag. Its children stay.
        families = {key.tag} | {each.tag for each in active}
        return [each for each in active if each.family in families]

    def end_made_with(self, key: ApiKey) -> None:
        """Ends the secrets that `made_with` finds. Child keys are revoked. The others get a secret
        that nobody knows, so that their members stay in the team.
        """
        with self.database.change(is_bulk=True) as change:
            made = self.made_with(key)
            key_changes.revoke_all(change, [each for each in made if each.parent])
            for each in made:
                if not each.parent:
                    marked = hash_of(self.rotate(each.name))[: -len(UNKNOWN_SECRET)]
                    self.update(change, each, hash=marked + UNKNOWN_SECRET)

    def require_free(self, name: str) -> None:
        """Checks that a name can be used for a new API key.

        Raises:
            InvalidArgument: It is invalid.
            ConfigurationError: A key has it. The name of a revoked key can be used again.
        """
        key_changes.require_free(self.database, [name])

    def rotate(self, name: str, *, ends: Ends = Ends.CHILDREN, by: ApiKey | None = None) -> str:
        """Replaces an API key's secret and returns the new secret. By default its children are
        revoked, because a thief of the old secret could have created them. All else stays the same.
        `by` is the key of the customer's login that gets the new secret.

        Raises:
            ConfigurationError: There is no such key, or it is revoked.
        """
        secret = new_secret()
        with self.database.change(is_bulk=ends is Ends.MADE_KEYS) as change:
            key = self.get(name)
            if key.revoked_at:
                raise ConfigurationError(
                    f"The API key {name} is revoked.",
                    advice="Create it again with `tallystick gateway new-key --customer`.",
                )
            self.update(change, key, hash=hash_of(secret))
            if by is None or by.tag != key.tag:
                self.update(change, key, made_by=by.tag if by else "")
            if ends is Ends.MADE_KEYS:
                self.end_made_with(key)
            elif ends is Ends.CHILDREN:
                key_changes.revoke_children(change, key)
            key_changes.record(
                change, "key.rotated", key, fingerprint=key.hash[:FINGERPRINT_DIGITS]
            )
        return secret

    def replace_payer(self, payer: Payer, renew: Callable[[Payer], Payer]) -> None:
        """Changes the mandates or the SPEND key of a payer's API key, and of its parent and that
        key's children. Their secrets, logins and calls stay.
        """
        with self.database.change() as change:
            for key, old in self.find(account=payer.account.hex(), tag=payer.tag.hex()):
                self.set_payer(change, key, renew(old))

    def set_payer(self, change: WriteTransaction, key: ApiKey, new: Payer) -> None:
        """Changes what pays for a key's family. If its member has other keys, those pay as before,
        and the family moves to the member that pays in the new way.
        """
        old = self._load(key.name).member
        keys = self.select(member_id=old.id, revoked_at=0)
        family = [each for each in keys if each.family == key.family]
        member = old.with_payer(new)
        if not key.member and (old.identity or family != keys):
            member = replace(member, id=new_id(), identity="", label="")
        member = _member_with_same_payer(self.database, member) or member
        members.save(change, [member])
        for each in keys:
            self.update(change, each, member_id=member.id if each in family else old.id)
        key_changes.update_member_states(change, {member.id, old.id})
        details = {name: getattr(member, name) for name in ("mandate", "mandates", "spend_key")}
        key_changes.record(change, "key.payer_changed", family[0] if family else key, **details)

    def revoke(self, name: str) -> ApiKey:
        """Revokes an API key and its children. Running calls are allowed to finish.

        Raises:
            ConfigurationError: There is no such key.
        """
        with self.database.change() as change:
            key_changes.revoke_all(change, [self.get(name)])
            return self.get(name)

    def set_discount(self, name: str, discount: int) -> None:
        """Sets an API key's discount in basis points (below 10,000), from its next call on.

        Raises:
            ConfigurationError: There is no such key.
        """
        self.set_terms(name, {"discount": discount})

    def restrict(self, name: str, restrictions: Restrictions) -> ApiKey:
        """Changes those restrictions of an API key that were passed to `Restrictions`.

        Raises:
            ConfigurationError: There is no such key.
        """
        return self.set_terms(name, terms.given(restrictions))

    def set_terms(self, name: str, given: Terms) -> ApiKey:
        """Changes some terms as the seller. The main key stands for its customer, and the own key
        of a member with an identity stands for that member.

        Raises:
            ConfigurationError: There is no such key, or it is a child key.
        """
        with self.database.change(is_bulk=True) as change:
            old = self._load(name)
            key_changes.require_own_terms(old.key)
            if old.key.member == MAIN:
                key_changes.set_customer_terms(change, old.customer, given)
            elif old.key.member:
                key_changes.set_member_terms(change, old.member, given)
            else:
                self.update(change, old.key, terms={**old.stored.terms, **given})
                key_changes.end_kept_terms(change, given, id=old.key.id)
                reload_keys(change, parent=old.key.tag)
            key_changes.record_terms(change, old.key, given)
            return self.get(name)

    def update(self, change: WriteTransaction, key: ApiKey, /, **values: object) -> None:
        """Changes columns of a key's row."""
        key_changes.update(change, key, **values)

    def get(self, name: str) -> ApiKey:
        """Returns the newest key with a name.

        Raises:
            ConfigurationError: There is no such key.
        """
        return self._load(name).key

    def all(self) -> list[ApiKey]:
        """Returns all API keys, in order of creation."""
        return self.select()

    def page(self, after: str, size: int) -> list[ApiKey]:
        """Returns the newest API key of each name that follows `after`."""
        name = API_KEYS.c.name
        found: dict[str, ApiKey] = {}
        while len(found) < size:
            rows = self.database.rows(API_KEYS, name > after, order=[name], limit=size - len(found))
            if not rows:
                break
            after = rows[-1]["name"]
            newest = {row["name"]: row for row in rows}
            rows += self.database.rows(API_KEYS, name=after)  # the limit may have cut them off
            newest |= {row["name"]: row for row in key_rows.by_age(rows)}
            found |= {x.key.name: x.key for x in key_rows.load(self.database, newest.values())}
        return [*found.values()]

    def signer(self, key: ApiKey) -> Signer | None:
        """Returns the SPEND key that signs an API key's holds, or None if the API key pays under
        mandates.
        """
        return self.payer_of(key.name).signer

    def payer_of(self, name: str) -> Payer:
        """Returns who pays for the API key with this name."""
        return self._load(name).payer()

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
        found = key_rows.select_by_hash_fast_path(self.database, hashed)
        return (found[0].key, found[0].payer()) if found else None

    def find_of_member(self, account: str, identity: str) -> tuple[ApiKey, Payer] | None:
        """Returns a member's own API key and its payer, unless that key is revoked."""
        member = members.named(self.database, account, identity)
        return next(iter(self.find(tag=member.id)), None) if member else None

    def find(
        self,
        *conditions: ColumnElement[bool],
        **equal: Any,  # noqa: ANN401 - values of columns
    ) -> list[tuple[ApiKey, Payer]]:
        """Returns the matching keys that are not revoked, each with its payer."""
        return [(x.key, x.payer()) for x in self._select(*conditions, revoked_at=0, **equal)]

    def select(self, **equal: Any) -> list[ApiKey]:  # noqa: ANN401 - fields of `ApiKey`
        return [each.key for each in self._select(**equal)]

    def insert(
        self, change: WriteTransaction, keys: Iterable[tuple[ApiKey, Signer | None]]
    ) -> None:
        """Stores keys whose SPEND keys or mandates are already on the ledger. Keys that pay alike
        share a member. An unknown account becomes a customer with the name of its first key.
        """
        rows, returning = [], set()
        for key, signer in keys:
            if customers.find(self.database, key.account) is None:
                customer = Customer(key.account, key.principal, key.name)
                customers.save(self.database, change, customer, "created")
            new = Member(new_id(), key.account, key.principal, joined_at=self.database.now_s())
            new = replace(new, mandate=key.mandate, mandates=key.mandates)
            new = new.with_spend_key(signer.key if signer else None)
            known = _member_with_same_payer(self.database, new)
            if known is None:
                members.save(change, [new])
            if key.revoked_at or (known and not known.is_active):
                returning.add((known or new).id)
            row = StoredKey(
                key.name,
                key.account,
                (known or new).id,
                key.hash,
                tag=new.id,
                parent=key.parent,
                label=key.label,
                is_lead=key.is_lead,
                terms=terms.without_defaults(terms.terms_of(key)),
                made_at=key.made_at,
                revoked_at=key.revoked_at,
            )
            rows.append(row)
        key_changes.insert(change, rows)
        key_changes.update_member_states(change, returning)

    def _select(
        self,
        *conditions: ColumnElement[bool],
        **equal: Any,  # noqa: ANN401 - fields of `ApiKey`
    ) -> list[LoadedKey]:
        derived = {name: equal.pop(name) for name in _DERIVED & equal.keys()}
        rows = key_rows.by_age(self.database.rows(API_KEYS, *conditions, **equal))
        return [
            each
            for each in key_rows.load(self.database, rows)
            if all(getattr(each.key, name) == value for name, value in derived.items())
        ]

    def _load(self, name: str) -> LoadedKey:
        found = self._select(name=name) if name.isprintable() else []
        if not found:
            raise NotFound(f"API key {name} not found.")
        return found[-1]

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
                        raise key_changes.name_taken_error(key.name)
                    moved.append((key, old_key_files.signer(path, entry)))
                except (ConfigurationError, ValueError) as error:
                    _LOG.error("The API key %s stays in %s, unused: %s", key.name, path, error)
                    left.append(entry)
            self.insert(change, moved)
        old_key_files.keep_only(path, [entry for entry, _ in entries], left)


def _member_with_same_payer(database: Database, wanted: Member) -> Member | None:
    """Returns the member with the same account, and the same SPEND key or mandates."""
    for member in members.select(database, spend_key=wanted.spend_key, account=wanted.account):
        has_same = member.mandate == wanted.mandate and {*member.mandates} == {*wanted.mandates}
        if has_same and member.principal == wanted.principal:
            return member
    return None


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
