"""What a call with an AUDIT key was about, for the trail of reads.

A request is told in words by its fields, whatever they are, so RPCs that are added later need no
line here. Whom it concerns is found by ids: those that the request names; the accounts behind holds
and channels, those in a netting, and those that an envelope's records name or moved money on; and
the owners of all these accounts. So a search for a principal finds reads of each of its accounts.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from google.protobuf.message import Message
from tallystick_core import Kernel

from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import (
    EFFECT_BYTES,
    ENVELOPE_PREFIX_BYTES,
    ID_BYTES,
    RECORD_BYTES,
)
from tallystick_ledger.records import decode
from tallystick_ledger.results import decode_effects
from tallystick_ledger.state_rows import AccountRow, KeyRow, MemberRow, Table
from tallystick_node.limits import (
    MAX_ASKED_CHARACTERS,
    MAX_CONCERNED_IDS,
    MAX_SEARCHED_RECORDS,
)
from tallystick_node.storage.audit_log import AuditRead
from tallystick_proto.v1 import ledger_pb2 as pb

# How an answer is wanted, not what is asked for.
_LEFT_OUT: Final = frozenset({"options", "page_token", "after", "behind"})
_PUBLIC_KEY: Final = "key"
_NOBODY: Final = bytes(ID_BYTES)
_OWNER: Final = AccountRow.LAYOUT.slice_of("owner")
_MEMBER: Final = MemberRow.LAYOUT.slice_of("account")
_OF_TABLES: Final = ("table", "of")  # fields with the number of a state table
_TOLD_IDS: Final = 8
_SEARCHED_IDS: Final = 4 * MAX_CONCERNED_IDS  # with those that come again
_TABLE: Final = {pb.GetHoldsResponse: Table.HOLD, pb.GetChannelsResponse: Table.CHANNEL}


@dataclass(frozen=True)
class AuditedCalls:
    """Notes the calls of AUDIT keys; one instance a node.

    Attributes:
        kernel: Where owners are looked up.
        note: Takes what was read; raises UntracedError where that is impossible.
    """

    kernel: Kernel
    note: Callable[[AuditRead], None]

    def saw(self, key: PublicKey, method: str, request: Message, answer: Message | None) -> None:
        """Notes a call.

        Args:
            key: An AUDIT key.
            method: Full name of the RPC.
            request: What was asked.
            answer: The first message that is about to leave; None where the call is refused.

        Raises:
            UntracedError: It cannot be noted: the answer must not leave.
        """
        ids, has_more = self._concerned(request, answer)
        self.note(
            AuditRead(
                time.time_ns(),
                key,
                method.rpartition("/")[2],
                " ".join(_words(request))[:MAX_ASKED_CHARACTERS],
                b"".join(ids),
                has_more,
                answer is not None,
            )
        )

    def _concerned(self, request: Message, answer: Message | None) -> tuple[list[bytes], bool]:
        """Ids, each once, and whether there were more than are kept."""
        behind = list(self._behind(request, answer))
        named = dict.fromkeys((*_ids_in(request), *behind))
        named.pop(_NOBODY, None)
        ids = list(islice(named, MAX_CONCERNED_IDS))
        accounts = AccountRow.split(self.kernel.rows(Table.ACCOUNT, b"".join(ids)))
        owners = (row[_OWNER] for row in accounts)
        found = dict.fromkeys((*ids, *owners))
        found.pop(_NOBODY, None)
        has_more = (
            max(len(named), len(found)) > MAX_CONCERNED_IDS
            or len(behind) >= _SEARCHED_IDS
            or _is_long(answer)
        )
        return list(islice(found, MAX_CONCERNED_IDS)), has_more

    def _behind(self, request: Message, answer: Message | None) -> Iterator[bytes]:
        """Accounts and principals that an answer shows and its request does not name."""
        if isinstance(answer, pb.GetHoldsResponse | pb.GetChannelsResponse | pb.GetRowsResponse):
            table = getattr(request, "table", None) or _TABLE[type(answer)]
            yield from each_id(self.kernel.concerned(table, answer.rows, _SEARCHED_IDS))
        elif isinstance(answer, pb.GetNettingResponse):
            yield from (row[_MEMBER] for row in MemberRow.split(answer.members))
        elif isinstance(answer, pb.GetEnvelopeResponse) and answer.envelope:
            envelope = Envelope.parse(answer.envelope)
            signer = self.kernel.row(Table.KEY, envelope.header.signer)
            if signer is not None:
                yield KeyRow.decode(signer).principal
            yield from _accounts_of(envelope)
            for effect in decode_effects(answer.effects[: MAX_SEARCHED_RECORDS * EFFECT_BYTES]):
                yield from (effect.debit_account, effect.credit_account)


def _is_long(answer: Message | None) -> bool:
    """Whether an answer has an envelope of which only the beginning is searched."""
    return isinstance(answer, pb.GetEnvelopeResponse) and (
        len(answer.envelope) > ENVELOPE_PREFIX_BYTES + MAX_SEARCHED_RECORDS * RECORD_BYTES
        or len(answer.effects) > MAX_SEARCHED_RECORDS * EFFECT_BYTES
    )


def _accounts_of(envelope: Envelope) -> Iterator[bytes]:
    """Accounts that the records of an envelope name, by what their kinds declare."""
    for head in islice(envelope.heads(), MAX_SEARCHED_RECORDS):
        try:
            record = decode(head.data)
        except LedgerError:  # refused for that, so it concerns nobody
            continue
        yield from (getattr(record, name) for name in getattr(record, "ACCOUNTS", ()))


def _ids_in(request: Message) -> Iterator[bytes]:
    """Ids that a request names: its fields of whole ids."""
    for field, value in request.ListFields():
        if field.name in _LEFT_OUT:
            continue
        if isinstance(value, Message):
            yield from _ids_in(value)
        elif isinstance(value, bytes) and field.name != _PUBLIC_KEY and len(value) % ID_BYTES == 0:
            yield from each_id(value)


def each_id(ids: bytes) -> Iterator[bytes]:
    """Ids that stand back to back, one by one."""
    return (ids[start : start + ID_BYTES] for start in range(0, len(ids), ID_BYTES))


def _words(request: Message) -> Iterator[str]:
    """The fields of a request that say something: `account=e7bf… oldest_first`."""
    for field, value in request.ListFields():
        if field.name in _LEFT_OUT:
            continue
        if isinstance(value, Message):
            yield from _words(value)
        elif value is True:
            yield field.name
        elif field.name in _OF_TABLES and value in set(Table):
            yield f"{field.name}={Table(value).name}"
        elif field.name == _PUBLIC_KEY:
            yield f"{field.name}={value.hex()}"
        else:
            yield f"{field.name}={_text(value)}"


def _text(value: object) -> str:
    if isinstance(value, bytes):
        ids = [each.hex() for each in islice(each_id(value), _TOLD_IDS)]
        more = -(-len(value) // ID_BYTES) - len(ids)
        return ",".join(ids) + (f" and {more:,} more" if more else "")
    if isinstance(value, str | int):
        return str(value)
    return ",".join(map(str, value)) if isinstance(value, Iterable) else str(value)
