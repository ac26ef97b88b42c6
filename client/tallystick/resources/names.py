"""Registered names: `client.names`.

model = (await client.names.register(NameKind.MODEL, "m-small")).id
for name in await client.names(NameKind.MODEL, "m-"): ...
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.building.draft import Draft, build
from tallystick.errors import AlreadyExists, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.price_comparison import RegisteredName
from tallystick.reading.row_codec import id_batches
from tallystick.resources.base import Resource
from tallystick.results import Created
from tallystick.texts.id_resolution import Party
from tallystick.texts.name_validation import composed, require_distinct, require_name_size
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
    """Registers and looks up names of models, meters, tiers, regions and providers.

    Any key on the ledger can read all names.
    """

    async def __call__(
        self,
        kind: NameKind,
        prefix: str = "",
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[RegisteredName]:
        """Lists the registered names of a kind that start with `prefix`.

        Args:
            kind: Model, meter, tier, region or provider.
            prefix: The prefix to match. Empty matches all names. Results are sorted by their bytes.
            signer: Signs the request.
            deadline_s: Timeout in seconds for each request.

        Raises:
            InvalidArgument: The prefix is invalid, for example too long.
        """
        if prefix:
            require_name_size(prefix)
        found: list[RegisteredName] = []
        request = ledger_pb2.ListNamesRequest(
            kind=kind, prefix=prefix, page_size=limits.MAX_PAGE_RECORDS
        )
        while True:
            answer = await self._connection.call(LIST_NAMES, request, signer, deadline_s)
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
        """Retrieves names by ID, omitting any that are not registered."""
        found: dict[NameId, RegisteredName] = {}
        ids = [self._ids.plain(NameId, name) for name in names]
        for part in id_batches(ids, limits.MAX_NAMES_PER_READ):
            request = ledger_pb2.GetNamesRequest(ids=part)
            answer = await self._connection.call(GET_NAMES, request, signer, deadline_s)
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
        """Returns the registered names of a kind that exactly match one of `texts`, whoever
        registered them.
        """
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
        """Registers a name, so that records can refer to it by ID.

        Names must not contain personal data.

        Args:
            kind: Model, meter, tier, region or provider.
            text: 1 to 256 bytes of UTF-8, without surrounding spaces or invisible characters.
                Accented characters are stored in composed form.
            signer: The name's owner.
            deadline_s: Timeout in seconds.

        Returns:
            The name's ID.

        Raises:
            InvalidArgument: The text is too long, or could be confused with another name.
            AlreadyExists: The signer has already registered this name.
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
        """Returns the IDs of the given names, registering any that are missing.

        The signer's own names are preferred, then those of the principals in `of`, in order. The
        call is idempotent, and concurrent calls return the same IDs.

        Args:
            wanted: `(kind, text)` pairs.
            of: Other principals whose names may be used, such as a market's standard meters.
            signer: An OWNER key that registers the missing names.
            deadline_s: Timeout in seconds for each request.

        Raises:
            InvalidArgument: A text is too long, or could be confused with another. Nothing was
                sent.
            CapExceeded: The principal has too many names.
        """
        texts = sorted({(kind, require_name_size(text)) for kind, text in wanted})
        # Prefer a name registered exactly as requested, and otherwise use its composed form.
        plain = {each: (each[0], composed(each[1])) for each in texts}
        whose = [
            (signer or self._connection.signers.default).principal,
            *map(self._ids.principal, of),
        ]
        find_owned = partial(self._find_owned, {*texts, *plain.values()}, whose, signer, deadline_s)
        found = await find_owned()
        while missing := sorted({plain[x] for x in texts if x not in found} - found.keys()):
            records = [build(Name, kind, require_distinct(text)) for kind, text in missing]
            try:
                for start in range(0, len(records), _NAMES_PER_ENVELOPE):
                    part = slice(start, start + _NAMES_PER_ENVELOPE)
                    made, _ = await self._connection.make(
                        partial(_add_names, records[part]), signer, deadline_s, atomic=True
                    )
                    found |= dict(zip(missing[part], made, strict=True))
            except AlreadyExists:  # another call has registered one of them meanwhile
                known_count, found = len(found), found | await find_owned()
                if len(found) == known_count:
                    raise
        return {each: found[each] if each in found else found[plain[each]] for each in texts}

    async def _find_owned(
        self,
        wanted: set[tuple[NameKind, str]],
        owners: Sequence[PrincipalId],
        signer: Signer | None,
        deadline_s: float | None,
    ) -> dict[tuple[NameKind, str], NameId]:
        """Returns those of the wanted names that `owners` have registered. Earlier owners win."""
        found: dict[tuple[NameKind, str], NameId] = {}
        for kind in sorted({kind for kind, _ in wanted}):
            texts = sorted(text for each, text in wanted if each is kind)
            there = await self.find(kind, texts, signer=signer, deadline_s=deadline_s)
            for owner in reversed(owners):
                found |= {(kind, each.text): each.id for each in there if each.owner == owner}
        return found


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
                raise ValueError("the last name in the response is truncated")
            yield RegisteredName(
                NameId(name), PrincipalId(owner), NameKind(kind), text.decode("utf-8")
            )
            at = end
    except (struct.error, ValueError, LedgerError) as error:
        raise ProtocolError(f"Invalid names response from a node: {error}.") from error
