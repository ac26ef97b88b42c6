"""`client.names`: registers and finds the names of models, meters, tiers, regions and providers.

model = (await client.names.register(NameKind.MODEL, "m-small")).id
for name in await client.names(NameKind.MODEL, "m-"): ...
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.building.draft import Draft, build
from tallystick.errors import ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.market import RegisteredName
from tallystick.reading.reads import id_parts
from tallystick.resources.base import Resource
from tallystick.results import Created
from tallystick.texts.named_ids import Party
from tallystick.texts.names import composed, require_distinct, require_name_size
from tallystick.transport.nodes import GET_NAMES, LIST_NAMES
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import NameId, PrincipalId
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import Name, NameKind
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2

# id, owner, kind, bytes of the text
_NAME: Final = struct.Struct("<16s16sHH")
# One NAME takes up to 3 records.
_NAMES_PER_ENVELOPE: Final = MAX_RECORDS // 3


class Names(Resource):
    """Registers and finds names. Every key of the ledger can read all of them."""

    async def __call__(
        self,
        kind: NameKind,
        prefix: str = "",
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[RegisteredName]:
        """Lists the names of a kind that begin with `prefix`, in the order of their texts' bytes.

        Args:
            kind: Models, meters, tiers, regions or providers.
            prefix: The beginning of their texts; empty for all.
            signer: Whose key signs the request.
            deadline_s: When to give up each request.

        Raises:
            InvalidArgument: No name can begin like this.
        """
        if prefix:
            require_name_size(prefix)
        found: list[RegisteredName] = []
        request = ledger_pb2.ListNamesRequest(
            kind=kind, prefix=prefix, page_size=limits.MAX_PAGE_RECORDS
        )
        while True:
            answer = await self._connection.ask(LIST_NAMES, request, signer, deadline_s)
            found += _decode_names(answer.names)
            request.page_token = answer.page_token
            if not answer.page_token:
                return found

    async def get(
        self,
        names: Iterable[NameId | str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> dict[NameId, RegisteredName]:
        """Reads names by their ids; the answer omits ids that do not exist."""
        found: dict[NameId, RegisteredName] = {}
        ids = [self._ids.plain(NameId, name) for name in names]
        for part in id_parts(ids, limits.MAX_NAMES_PER_READ):
            request = ledger_pb2.GetNamesRequest(ids=part)
            answer = await self._connection.ask(GET_NAMES, request, signer, deadline_s)
            found |= {each.id: each for each in _decode_names(answer.names)}
        return found

    async def find(
        self,
        kind: NameKind,
        texts: Sequence[str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[RegisteredName]:
        """Finds the names of a kind with one of these texts, by any owner."""
        if len(texts) > limits.MAX_NAMES_ASKED_ALONE:
            there = await self(kind, signer=signer, deadline_s=deadline_s)
            wanted = frozenset(texts)
            return [each for each in there if each.text in wanted]
        return [
            each
            for text in dict.fromkeys(texts)
            for each in await self(kind, text, signer=signer, deadline_s=deadline_s)
            if each.text == text
        ]

    async def register(
        self,
        kind: NameKind,
        text: str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[NameId]:
        """Registers a name. Records refer to it by its id. Names must not contain personal data.

        Args:
            kind: Model, meter, tier, region or provider.
            text: 1 to 256 bytes of UTF-8 without outer spaces and invisible characters. Accents are
                registered in composed form.
            signer: The owner of the name.
            deadline_s: When to give up.

        Returns:
            The name's id.

        Raises:
            InvalidArgument: The text is too long, or looks like another name.
            AlreadyExists: The signer has already registered it.
            CapExceeded: The principal has too many names.
        """
        text = require_distinct(composed(require_name_size(text)))
        return await self._connection.create(NameId, build(Name, kind, text), signer, deadline_s)

    async def ensure(
        self,
        wanted: Iterable[tuple[NameKind, str]],
        *,
        of: Sequence[Party] = (),
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> dict[tuple[NameKind, str], NameId]:
        """Finds the names with these texts, and registers missing ones. Signed by an OWNER key.

        Own names come first, then those of the principals `of`, in this order. Repeated calls
        register nothing twice.

        Args:
            wanted: Kinds and texts.
            of: Principals whose names may be used too, such as the standard meters of a market.
            signer: Registers the missing names.
            deadline_s: When to give up each request and envelope.

        Raises:
            InvalidArgument: A text is too long, or looks like another one; nothing was sent.
            CapExceeded: The principal has too many names.
        """
        texts = sorted({(kind, require_name_size(text)) for kind, text in wanted})
        # A name that is registered as it was asked for is taken; else its composed form counts.
        plain = {each: (each[0], composed(each[1])) for each in texts}
        asked = sorted({*texts, *plain.values()})
        whose = [
            (signer or self._connection.signers.default).principal,
            *map(self._ids.principal, of),
        ]
        found: dict[tuple[NameKind, str], NameId] = {}
        for kind in sorted({kind for kind, _ in asked}):
            there = await self.find(
                kind, [t for k, t in asked if k is kind], signer=signer, deadline_s=deadline_s
            )
            for owner in reversed(whose):
                found |= {(kind, each.text): each.id for each in there if each.owner == owner}
        missing = sorted({plain[each] for each in texts if each not in found} - found.keys())
        records = [build(Name, kind, require_distinct(text)) for kind, text in missing]
        for start in range(0, len(records), _NAMES_PER_ENVELOPE):
            part = slice(start, start + _NAMES_PER_ENVELOPE)
            made, _ = await self._connection.make(
                partial(_add_names, records[part]), signer, deadline_s, atomic=True
            )
            found |= dict(zip(missing[part], made, strict=True))
        return {each: found[each] if each in found else found[plain[each]] for each in texts}


def _add_names(records: list[Name], draft: Draft) -> list[NameId]:
    return [NameId(draft.add_creating(record)) for record in records]


def _decode_names(data: bytes) -> Iterator[RegisteredName]:
    at = 0
    try:
        while at < len(data):
            name, owner, kind, length = _NAME.unpack_from(data, at)
            end = at + _NAME.size + length
            text = data[at + _NAME.size : end]
            if len(text) != length:
                raise ValueError("the last text is cut off")
            yield RegisteredName(
                NameId(name), PrincipalId(owner), NameKind(kind), text.decode("utf-8")
            )
            at = end
    except (struct.error, ValueError, LedgerError) as error:
        raise ProtocolError(f"A node's names are unusable: {error}.") from error
