"""Finds the IDs of the model and meter names in a provider's prices.

Anybody can register any text, so only two owners count: the provider, and then the gateway's name
owner (`selling/name_owner.py`).
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Protocol

from tallystick import AsyncClient, InvalidArgument, NameId, NameKind, PrincipalId, Signer
from tallystick.texts.name_validation import require_distinct, require_name_size
from tallystick_gateway.problems.errors import ConfigurationError

LedgerName = tuple[NameKind, str]


class Registrant(Protocol):
    """A principal that registers the names that a provider lacks."""

    async def principal(self) -> PrincipalId | None: ...

    async def register(self, names: Collection[LedgerName]) -> dict[LedgerName, NameId]: ...


class ProviderNames:
    """Caches the names of the signer's principal in `ids`."""

    def __init__(self, client: AsyncClient, signer: Signer) -> None:
        self.ids: dict[LedgerName, NameId] = {}
        self.registrant: Registrant | None = None
        self._client = client
        self._signer = signer
        self._verified: set[LedgerName] = set()

    def expire(self) -> None:
        """Has all names looked up again, because a restore of the ledger may have lost some."""
        self._verified = set()

    async def require(self, names: Sequence[LedgerName]) -> list[NameId]:
        """Returns the IDs of names, or raises ConfigurationError."""
        for error in (await self.resolve(names)).values():
            raise error
        return [self.ids[each] for each in names]

    async def resolve(self, names: Iterable[LedgerName]) -> dict[LedgerName, ConfigurationError]:
        """Finds or registers names, and returns an error for each name that remains unknown."""
        wanted = {*names} - self._verified
        if not wanted:
            return {}
        self._remember(await self._look_up(wanted))
        errors = {x: error for x in wanted - self._verified if (error := _spelling_error(x[1]))}
        missing, refusal = wanted - self._verified - errors.keys(), ""
        if missing and self.registrant:
            try:
                self._remember(await self.registrant.register(missing))
            except ConfigurationError as failure:
                refusal = f" {failure.message}"
        for kind, text in sorted(missing - self._verified):
            errors[kind, text] = ConfigurationError(
                f"The provider has not registered the name {text}.{refusal}",
                advice="Run `tallystick gateway names` with the provider's OWNER key.",
            )
        return errors

    async def _look_up(self, names: set[LedgerName]) -> dict[LedgerName, NameId]:
        second_owner = await self.registrant.principal() if self.registrant else None
        ids: dict[LedgerName, NameId] = {}
        for kind in {kind for kind, _ in names}:
            texts = [text for each, text in names if each is kind and _has_valid_size(text)]
            found = await self._client.names.find(kind, texts, signer=self._signer)
            for owner in (second_owner, self._signer.principal):  # the last takes precedence
                ids |= {(kind, each.text): each.id for each in found if each.owner == owner}
        return ids

    def _remember(self, ids: dict[LedgerName, NameId]) -> None:
        self.ids |= ids
        self._verified.update(ids)


def _has_valid_size(text: str) -> bool:
    try:
        require_name_size(text)
    except InvalidArgument:
        return False
    return True


def _spelling_error(text: str) -> ConfigurationError | None:
    try:
        require_distinct(require_name_size(text))
    except InvalidArgument as error:
        return ConfigurationError(error.message, advice="Rename the model.")
    return None
