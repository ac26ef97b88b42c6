"""The cursors of a fake client that serves one account's history."""

from types import SimpleNamespace

from tallystick import Cursor, CursorPage, InvalidArgument, SigningKey
from tallystick.reading.cursors import RestoreHistory
from tallystick_ledger.governance.restore import Restoration, encode_all
from tallystick_ledger.proofs.signed_notes import KeyType, Note, NoteKey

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

    def cursor(self, **_):
        return self._restores.start.moved_to(self.entries[-1].sequence + 1 if self.entries else 1)

    def since(self, account, cursor, wanted, page_size, **_):
        cursor = cursor or Cursor.at(1)
        self._restores.check(cursor)
        if None in self.accounts.get_many([account]):
            raise InvalidArgument("not visible")
        first, count = cursor.next_sequence, self.lengths(page_size)
        found = [
            x for x in self.entries if x.sequence >= first and x.timestamp_ns >= wanted.since_ns
        ]
        self.count += len(found[:count])
        end = found[count].sequence if found[count:] else max(first, self.cursor().next_sequence)
        return CursorPage(found[:count], self._restores.start.moved_to(end), bool(found[count:]))
