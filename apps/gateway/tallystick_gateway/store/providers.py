"""The providers that have joined a hub, and the file with which each one joins.

A provider file is JSON, and is secret: it has a METER key of the provider, with which the hub
charges for the provider's calls. The hub stores it encrypted in its database.
"""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Any, Final, Literal, Self

from pydantic import Field, field_validator, model_validator

from tallystick import AccountId, CardId, PrincipalId, Signer, SigningKey
from tallystick.statements.commission import Totals
from tallystick.texts.escaping import for_terminal
from tallystick.texts.settings_files import Section, validate_settings
from tallystick.texts.text_files import read_json
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken, NotFound
from tallystick_gateway.settings import Name, Route
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database, Row
from tallystick_gateway.store.schema import LOGINS, PROVIDERS

Id = Annotated[str, Field(pattern="^[0-9a-f]{32}$")]
_Seed = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]
# Route settings that would read the hub's environment or disk, or change how the hub routes.
_HUB_ONLY: Final = frozenset(
    """
    answer_timeout_s finish_abandoned first_token_timeout_s forward_trace hidden_reasoning max_price
    order paused prices_confirmed provider recount recount_tolerance secret_variable template_tokens
    tokenizer upstreams
    """.split()  # noqa: SIM905 - one name per line would hide the code
)


class ProviderFile(Section):
    """What a hub needs to sell a provider's models.

    Attributes:
        version: The version of this format.
        name: The provider's name at the hub.
        principal: The provider.
        account: Its account for this hub, which customers pay and the commission is taken from.
        meter_key: The seed of its METER key.
        price_key: The seed of a PRICE key, if the hub is to sign quotes for routes with `prices`.
        fee_card: The hub's fee card that the provider agreed to; None without a commission.
        region: Where its servers are, unless a route says otherwise.
        upstream_secret: The API key of its model servers.
        routes: Its models, by the names that clients use.
    """

    version: Literal[1] = 1
    name: Name
    principal: Id
    account: Id
    meter_key: _Seed = Field(repr=False)
    price_key: _Seed | None = Field(default=None, repr=False)
    fee_card: Id | None = None
    region: Name | None = None
    upstream_secret: str = Field(default="", pattern="^[!-~]*$", repr=False)
    routes: dict[Annotated[str, Field(pattern=r"^[^\x00-\x1f\x7f]{1,256}$")], Route] = Field(
        min_length=1, max_length=10_000
    )

    @field_validator("routes")
    @classmethod
    def _validate_routes(cls, routes: dict[str, Route]) -> dict[str, Route]:
        for model, route in routes.items():
            if names := sorted(route.model_dump(exclude_defaults=True).keys() & _HUB_ONLY):
                raise ValueError(f"{model!r} sets {names[0]}, which only the hub may set")
            if route.image_tokens > limits.MAX_PROVIDER_IMAGE_TOKENS:
                most = limits.MAX_PROVIDER_IMAGE_TOKENS
                raise ValueError(f"{model!r} must have at most {most:,} image_tokens")
            if route.file_tokens > (most := Route.model_fields["file_tokens"].default):
                raise ValueError(f"{model!r} must have at most {most:,} file_tokens")
            if not route.upstream:
                raise ValueError(f"{model!r} has no upstream")
        if len({route.upstream for route in routes.values()}) > limits.MAX_PROVIDER_SERVERS:
            raise ValueError(f"must have at most {limits.MAX_PROVIDER_SERVERS} upstreams")
        return routes

    @model_validator(mode="after")
    def _has_price_key(self) -> Self:
        if self.price_key is None and any(x.prices is not None for x in self.routes.values()):
            raise ValueError(
                "routes with prices need a price_key. Add one, or remove the prices and publish a "
                "rate card"
            )
        return self

    @classmethod
    def load(cls, path: Path) -> Self:
        content = read_json(path)
        if not isinstance(content, dict):
            raise ConfigurationError(f"{path} is not a provider file.")
        return validate_settings(cls, content, str(path))

    def require_printable(self) -> None:
        """Refuses control and bidirectional characters. Stored files may still have them."""
        for model, route in self.routes.items():
            for text in filter(None, (model, route.model, route.sold_as, route.upstream)):
                if (shown := for_terminal(text)) != text:
                    raise ConfigurationError(
                        f"Invalid name or address: {shown}. Expected only printable characters."
                    )

    def encode(self) -> str:
        return self.model_dump_json(indent=2, exclude_defaults=True) + "\n"

    @property
    def account_id(self) -> AccountId:
        return AccountId(bytes.fromhex(self.account))

    @property
    def fee_card_id(self) -> CardId | None:
        return None if self.fee_card is None else CardId(bytes.fromhex(self.fee_card))

    def signer(self, seed: str) -> Signer:
        principal = PrincipalId(bytes.fromhex(self.principal))
        return Signer(SigningKey(bytes.fromhex(seed)), principal, self.name)


@dataclass(frozen=True, slots=True)
class JoinedProvider:
    """A provider that has joined the hub.

    Attributes:
        file: What it joined with.
        is_removed: Whether the hub has removed it. Its key is kept, to end holds and read calls.
        is_suspended: Whether its arrears exceed the hub's threshold.
        totals: The running totals of its commission.
        arrears: The commission that the last collection could not take, in minor units.
        terms: What the hub has accepted, as JSON; None if an earlier release stored the provider.
    """

    file: ProviderFile
    is_removed: bool
    is_suspended: bool
    totals: Totals
    arrears: int
    terms: Any = None


class ProviderStore:
    """The providers in a hub's database. All methods block."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def all(self) -> list[JoinedProvider]:
        """Returns the providers in the order in which they joined."""
        stored = self._database.rows(PROVIDERS, order=[PROVIDERS.c.position])
        rows = self._database.decrypted(PROVIDERS, stored)
        return [_decode_provider(row, content) for row, content in rows]

    def revision(self) -> int:
        """Returns the revision of the latest change to any provider."""
        latest = self._database.rows(PROVIDERS, order=[PROVIDERS.c.revision.desc()], limit=1)
        return int(latest[0]["revision"]) if latest else 0

    def add(self, file: ProviderFile, terms: Any = None) -> None:  # noqa: ANN401 - any JSON
        """Adds a provider, or replaces the file of the one with the same account. Without `terms`,
        it keeps the stored ones, or stores `{}` for a new provider.

        Raises:
            ConfigurationError: Another provider has the name, or the fee card has changed.
        """
        validate_settings(
            ProviderFile, json.loads(file.encode()), file.name
        )  # or no worker could read it
        file.require_printable()
        with self._database.change() as change:
            stored: Any = {}
            for known in (each for each in self.all() if each.file.account == file.account):
                stored = known.terms
                if known.file.fee_card != file.fee_card:
                    raise ConfigurationError(
                        f"The account {file.account} already joined this hub with a different fee "
                        "card (the rate card for the hub's commission).",
                        advice="Remove it, and ask it to run `tallystick gateway join` with "
                        "--account new.",
                    )
            namesakes = self._database.rows(PROVIDERS, name=file.name, is_removed=False)
            if any(each["account"] != file.account for each in namesakes):
                raise NameTaken(f"Provider {file.name} already exists.", advice="Remove it first.")
            row: dict[str, Any] = {"account": file.account, "name": file.name}
            content = _encode(file, stored if terms is None else terms)
            sealed = self._database.cipher(change).encrypt(content, row)
            row |= {"sealed": sealed, "is_removed": False, "revision": change.revision}
            new = {"is_suspended": False, "totals": {}, "position": change.revision}
            self._database.put(change, PROVIDERS, self._rows(file.account) or [new], **row)
            given = {"account": file.account, "models": [*file.routes], "terms": terms}
            audit_log.record(change, "provider.added", file.name, **given)

    def update_terms(self, account: str, update: Callable[[Any], Any]) -> None:
        """Replaces a provider's terms with what `update` makes of them, atomically.

        Raises:
            NotFound: No provider has this account.
        """
        with self._database.change() as change:
            known = next((x for x in self.all() if x.file.account == account), None)
            if known is None:
                raise NotFound(f"Provider with the account {account} not found.")
            content = _encode(known.file, terms := update(known.terms))
            if terms != known.terms:
                given = {"account": account, "before": known.terms, "after": terms}
                audit_log.record(change, "provider.terms_changed", known.file.name, **given)
            row = {"account": account, "name": known.file.name}
            sealed = self._database.cipher(change).encrypt(content, row)
            rows = self._rows(account)
            self._database.put(change, PROVIDERS, rows, sealed=sealed, revision=change.revision)

    def remove(self, name: str, only: ProviderFile | None = None) -> None:
        """Stops routing to a provider, unless `only` is given and is not its file any more. Its
        running calls finish and are charged.
        """
        with self._database.change() as change:
            if only is not None and not any(
                x.file == only and not x.is_removed for x in self.all()
            ):
                raise NotFound(f"Provider {name} not found.")
            rows = name.isprintable() and self._database.rows(
                PROVIDERS, name=name, is_removed=False
            )
            if not rows:
                raise NotFound(f"Provider {name} not found.")
            self._database.put(change, PROVIDERS, rows, is_removed=True, revision=change.revision)
            removed = [each["account"] for each in rows]
            change.connection.execute(LOGINS.delete().where(LOGINS.c.subject.in_(removed)))
            audit_log.record(change, "provider.removed", name, account=removed[0])

    def record(self, account: str, totals: Totals, arrears: int, *, is_suspended: bool) -> None:
        """Stores the result of a collection of the commission."""
        amounts = asdict(totals) | {"arrears": arrears}
        values: dict[str, object] = {"totals": {name: str(x) for name, x in amounts.items()}}
        with self._database.change() as change:
            for row in self._rows(account):
                if row["is_suspended"] != is_suspended:
                    values |= {"is_suspended": is_suspended, "revision": change.revision}
                    action = "provider.suspended" if is_suspended else "provider.reinstated"
                    audit_log.record(change, action, row["name"], account=account)
                self._database.put(change, PROVIDERS, [row], **values)

    def _rows(self, account: str) -> list[Row]:
        return self._database.rows(PROVIDERS, account=account)


def _encode(file: ProviderFile, terms: object) -> bytes:
    """Returns the file's JSON and, after a zero byte, that of the terms."""
    return f"{file.encode()}\0{json.dumps(terms)}".encode()


def _decode_provider(row: Row, content: bytes) -> JoinedProvider:
    amounts = {name: int(value) for name, value in row["totals"].items()}
    text, _, terms = content.partition(b"\0")
    arrears, file = amounts.pop("arrears", 0), ProviderFile.model_validate_json(text)
    state = row["is_removed"], row["is_suspended"], Totals(**amounts), arrears
    return JoinedProvider(file, *state, json.loads(terms or b"null"))
