"""The cursors of a fake client that serves one account's history."""

import struct
from types import SimpleNamespace

from tallystick import InvalidArgument, SigningKey
from tallystick.reading.cursors import RestoreHistory
from tallystick_ledger.governance.restore import Restoration, encode_all
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey
from tallystick_proto.v1.changes_pb2 import ListChangesResponse

_ROW = struct.Struct("<QQQH2xI16s32sH2xI8x128s16s")
_KEY = SigningKey(bytes(32))


class FakeStream:
    """`decisions` have the last surviving record and the time of each restore."""

    def __init__(self, entries, decisions, lengths):
        texts = [Restoration("origin", 1, bytes(32), *each).encode() for each in decisions]
        signer = NoteKey("operator", KeyType.ED25519, _KEY.public_key)
        notes = [Note(text, (signer.sign(text, _KEY),)) for text in texts]
        self.proofs = SimpleNamespace(restorations=lambda: notes)
        self._restores = RestoreHistory(encode_all(notes).encode(), bytes(32))
        self.entries, self.lengths, self.history, self.count = entries, lengths, self, 0
        self._connection = SimpleNamespace(
            changes=SimpleNamespace(page=self._page),
            ledger_id=bytes(32),
            read_context=lambda *_: (_KEY, 1),
        )

    def cursor(self, **_):
        return self._restores.start.moved_to(self.entries[-1].sequence + 1 if self.entries else 1)

    async def _page(self, query, cursor, _):
        (account,), wanted = query.accounts, query.wanted
        self._restores.check(cursor)
        if None in self.accounts.get_many([account]):
            raise InvalidArgument("not visible")
        first, count = cursor.next_sequence, self.lengths(query.page_size)
        found = [
            x for x in self.entries if x.sequence >= first and x.timestamp_ns >= wanted.since_ns
        ]
        self.count += len(found[:count])
        end = found[count].sequence if found[count:] else max(first, self.cursor().next_sequence)
        page = found[:count]
        response = ListChangesResponse(
            records=b"".join(map(_row, page)),
            effects=b"".join(effect.encode() for each in page for effect in each.effects),
            conts=b"".join(each.conts for each in page),
            accounts=account * len(page),
            next_sequence=end,
            has_more=bool(found[count:]),
        )
        return query.decode(response, self._restores.start.moved_to(first))


def _row(entry):
    numbers = entry.sequence, entry.timestamp_ns, entry.envelope_sequence or 0
    flags = entry.hold_expired | (0 if entry.data else 2)
    envelope = entry.envelope_id or b"", entry.signer or b""
    record = entry.code, entry.detail, entry.data, entry.made
    return _ROW.pack(*numbers, flags, len(entry.effects), *envelope, *record)
