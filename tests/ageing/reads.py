"""The read RPCs. The log is compared with its first responses, and the state with the replay."""

import time
from itertools import takewhile

from tests.ageing.ledger import Ledger
from tests.ageing.past import Past
from tests.ageing.replay import Logged, Replay

from tallystick import HistoryFilter, NameKind, Note, SignedReceipt
from tallystick_ledger.spec.digest import digest
from tallystick_ledger.state_rows import ROW_TYPES, Table
from tallystick_ledger.state_rows.read_permissions import READERS

_SAMPLE_SIZE = 4
_EXPECTED_ALARMS = {"slow_disk", "older_copy"}  # on a busy machine, and of a new node
# Each account, with the key that reads it.
_HISTORIES = {
    "buyer.USD": "buyer.spend",
    "seller.USD": "seller.meter",
    "seller.IOU": "seller",
    "sponsor.USD": "sponsor",
    "lab.hub": "lab",
}
_LOOKUPS = {"GetAccounts": Table.ACCOUNT, "GetHolds": Table.HOLD, "GetChannels": Table.CHANNEL}
# The buyer's lists, with the field that names the buyer or its account.
_LISTS = {
    "GetKeys": (Table.KEY, "principal"),
    "GetMandates": (Table.MANDATE, "payer_account"),
    "GetClaims": (Table.CLAIM, "payer_account"),
    "GetDisputes": (Table.DISPUTE, "payer_account"),
}


class LogReads:
    def __init__(self, ledger: Ledger, replay: Replay, past: Past) -> None:
        self._ledger, self._replay, self._past = ledger, replay, past
        self._client = ledger.client
        self._envelope_count = self._since_ns = 0

    def remember(self) -> None:
        """Reads the records since the last call."""
        self._replay.catch_up()
        state, remember, rng = self._replay.state, self._past.remember, self._past.rng
        new = self._replay.envelopes[self._envelope_count :]
        period = HistoryFilter(since_ns=self._since_ns, until_ns=state.min_timestamp_ns)
        self._envelope_count, self._since_ns = len(self._replay.envelopes), period.until_ns
        for name in _HISTORIES:
            account, records = self._ledger.book.account(name), self._history(name, period)
            remember("history", self._history, name, period)
            own = [each for each in records if each.data]  # an expiry has no record to prove
            for each in rng.sample(own, min(_SAMPLE_SIZE, len(own))):
                remember("GetReceipt", self._receipt, account, each.sequence)
                remember("GetLabels", self._labels, account, each.sequence)
            remember("ListRecords, WatchChanges", self._record, account, rng.choice(records))
        # One envelope of each key, because any of them may be pruned.
        for each in {x.envelope.header.signer: x for x in rng.sample(new, len(new))}.values():
            remember("GetEnvelope", self._envelope, each)
            remember("resent envelope", self._resend, each)
        remember("whole log", self._log, new[0].sequence, state.next_sequence_number)
        remember("ListOperatorActs", self._operator_acts, new[0].sequence)
        remember("GetNames", self._names, b"".join(row.name for row in state.names))
        remember("GetCheckpoint", self._checkpoint, self._envelope_count)
        remember("consistency", self._is_extended, self._client.proofs.checkpoint())

    def _history(self, name: str, period: HistoryFilter):
        found = self._client.history(
            name,
            wanted=period,
            oldest_first=self._past.rng.random() < 0.5,
            page_size=self._past.rng.randrange(5, 100),
            with_conts=True,
            signer=self._ledger.keys[_HISTORIES[name]],
        )
        return sorted(found, key=lambda each: each.sequence)

    def _record(self, account: bytes, record):
        period = {"since_ns": record.timestamp_ns, "until_ns": record.timestamp_ns + 1}
        query = {"account": account, "filter": period, "with_conts": True}
        page = self._ledger.rpc("ListRecords", **query)
        assert page.records
        start = self._ledger.rpc("GetPosition", at_ns=record.timestamp_ns).next_sequence
        query |= {"accounts": query.pop("account"), "from_sequence": min(start, record.sequence)}
        for name in ("ListChanges", "WatchChanges"):
            watched = self._ledger.rpc(name, **query)
            assert watched.records == page.records
        return page.records, page.effects, page.conts, watched.effects, watched.conts

    def _receipt(self, account: bytes, sequence: int):
        """Returns what a receipt proves. The checkpoint that proves it may change."""
        text = self._ledger.rpc("GetReceipt", account=account, sequence=sequence).receipt
        return proved(text.decode())

    def _labels(self, account: bytes, sequence: int):
        """Returns the signed text. Another node may sign it next time."""
        note = self._ledger.rpc("GetLabels", account=account, sequence=sequence).note
        assert note
        return note.partition(b"\n\n")[0]

    def _envelope(self, logged: Logged):
        key = {"envelope_id": logged.envelope.header.envelope_id, "principal": logged.principal}
        found = self._ledger.rpc("GetEnvelope", key=key)
        assert found.envelope == logged.envelope.data
        own = self._client.get_envelope(logged.sequence, signer=self._reader(logged))
        assert own.envelope == found.envelope, f"{own.presence!r} for its own principal"
        return found.first_sequence, found.timestamp_ns, found.results, found.effects

    def _reader(self, logged: Logged):
        """Returns a current key of the envelope's principal, if the test has one."""
        keys, book = self._ledger.keys, self._ledger.book
        signer = keys.get(book.principal_name(logged.principal))
        is_registered = signer and signer.public_key in self._replay.state.keys
        return signer if is_registered else self._ledger.auditor

    def _resend(self, logged: Logged):
        if logged.envelope.header.signer not in self._replay.state.keys:
            self._ledger.used.add("an envelope of a pruned key")
        options = {"principal": logged.principal, "signer": self._reader(logged)}
        receipt = self._client.submit(bytes(logged.envelope.data), **options)
        assert receipt.sequence == logged.sequence
        return receipt.timestamp_ns, [
            receipt[x].code for x in range(logged.envelope.header.record_count)
        ]

    def _log(self, first: int, end: int):
        records = self._client.history.of_ledger(first, signer=self._ledger.auditor)
        return [*takewhile(lambda each: each.sequence < end, records)]

    def _operator_acts(self, first: int):
        page = self._ledger.rpc("ListOperatorActs", oldest_first=True, behind=first, page_size=8)
        return [(x.operator, x.envelope.envelope, x.envelope.results) for x in page.acts]

    def _names(self, ids: bytes) -> bytes:
        return self._ledger.rpc("GetNames", ids=ids).names

    def _checkpoint(self, size: int) -> bytes:
        """Returns a checkpoint without its signatures."""
        return self._ledger.rpc("GetCheckpoint", size=size).note.partition(b"\n\n")[0]

    def _is_extended(self, note: Note) -> bool:
        return self._client.proofs.checkpoint(since=note) is not None


def proved(text: str):
    """Returns the contents of a receipt, without the path to its checkpoint."""
    receipt = SignedReceipt.parse(text)
    return receipt.leaf, receipt.leaf_index, receipt.record, receipt.result, receipt.effects


class StateReads:
    def __init__(self, ledger: Ledger, replay: Replay, past: Past) -> None:
        self._ledger, self._replay, self._past = ledger, replay, past
        self._state = replay.state

    def check(self) -> None:
        for check in (self._lookups, self._lists, self._market, self._keys, self._nodes):
            with self._past.checking(f"state{check.__name__}"):
                check()

    def _read(self, name: str, **fields):
        """Calls an RPC, and replays the log up to the state that its response describes."""
        response = self._ledger.rpc(name, **fields)
        self._replay.catch_up(response.next_sequence)
        return response

    def _lookups(self) -> None:
        """Looks up present and pruned rows of each readable table."""
        self._replay.catch_up()
        by_key = sorted(READERS.keys() - {Table.LIMIT})
        for name, table in (*_LOOKUPS.items(), *(("GetRows", each) for each in by_key)):
            kind, known = ROW_TYPES[table], self._replay.rows(table) + self._replay.deleted[table]
            sample = self._past.rng.sample(known, min(len(known), 50))
            keys = [row.encode()[: kind.key_size()] for row in sample]
            ids = b"".join(keys)
            query = {"table": table, "keys": ids} if name == "GetRows" else {"ids": ids}
            found = kind.split(self._read(name, **query).rows) if keys else []
            present = [row.encode() for row in self._replay.rows(table)]
            expected = {row for row in present if row[: kind.key_size()] in keys}
            assert {*filter(any, found)} == expected, f"{name} of {table.name}"

    def _lists(self) -> None:
        book, state = self._ledger.book, self._state
        buyer, account = book.principal("buyer"), book.account("buyer.USD")
        for name, (table, field) in _LISTS.items():
            rows = self._read(name, principal=buyer).rows
            own = [x for x in self._replay.rows(table) if getattr(x, field) in {buyer, account}]
            _check_rows(name, rows, own)
        rows = self._read("GetRows", table=Table.HOLD, of=Table.ACCOUNT, id=account).rows
        own = [x for x in state.holds if account in {x.payer_account, x.payee_account}]
        _check_rows("open holds", rows, [each for each in own if each.is_open])
        used = self._read("GetQuotas", principal=buyer).idempotency_keys.used
        keys = self._replay.rows(Table.REFERENCE)
        assert used == sum(each.principal == buyer for each in keys), "GetQuotas"
        rows = self._read("GetLimits", principal=buyer).rows
        _check_rows("GetLimits", rows, state.limits.members(buyer))
        rows = self._read("GetGrants", principal=buyer).rows
        grants = [each for each in state.grants if each.grantee == buyer]
        _check_rows("GetGrants", rows, [*grants, *(state.accounts[x.grant] for x in grants)])
        netting = self._read("GetNetting", unit=book.unit("IOU"))
        rows = netting.windows + netting.members
        _check_rows("GetNetting", rows, [*state.windows, *state.members])

    def _market(self) -> None:
        state = self._state
        _check_rows("ListCards", self._read("ListCards").rows, state.cards)
        pruned = [each for each in self._replay.deleted[Table.CARD] if each.is_published]
        lines = [*state.price_lines, *self._replay.deleted[Table.PRICE_LINE]]
        for card in (*state.cards, *self._past.rng.sample(pruned, min(len(pruned), _SAMPLE_SIZE))):
            _check_rows("GetCards", self._read("GetCards", ids=card.card).rows, [card])
            rows = self._read("ListPrices", card=card.card).rows
            _check_rows("ListPrices", rows, [x for x in lines if x.card == card.card])
        names = self._read("ListNames", kind=NameKind.MODEL).names
        assert all((x.name in names) == (x.name_kind is NameKind.MODEL) for x in state.names)

    def _keys(self) -> None:
        """Looks up retained and pruned idempotency keys."""
        for rows in (self._replay.rows(Table.REFERENCE), self._replay.deleted[Table.REFERENCE]):
            for row in self._past.rng.sample(rows, min(len(rows), _SAMPLE_SIZE)):
                key = row.reference.to_bytes(16, "little")
                query = {"principal": row.principal, "group": row.group, "idempotency_keys": key}
                response = self._ledger.rpc("FindRecords", **query)
                (found,) = response.records
                if found.sequence == row.sequence_number:
                    assert key in found.record, "FindRecords"
                else:
                    assert row.timestamp_ns < response.complete_since_ns, "FindRecords"

    def _nodes(self) -> None:
        rpc, state = self._ledger.rpc, self._state
        status = self._read("GetStatus", with_state_digest=True, linearizable=True)
        assert status.state_digest == digest(state), "the state digests differ"
        rows = b"".join(each.row for each in self._read("GetOrders").orders)
        _check_rows("GetOrders", rows, state.orders)
        voters = {each.raft_id for each in self._ledger.layout.nodes}
        assert {*rpc("GetHealth").voters} == voters, "GetHealth"
        for address in self._ledger.layout.endpoints:
            alarms = self._ledger.client.health(address, with_details=True).details.alarms
            assert {*alarms} <= _EXPECTED_ALARMS, alarms
        assert {*rpc("GetMembers").addresses} == voters, "GetMembers"
        assert rpc("ListReads", since_ns=time.time_ns() - 3_600 * 10**9).reads, "ListReads"


def _check_rows(name: str, found: bytes, expected) -> None:
    rows = [each.encode() for each in expected]
    assert len(found) == sum(map(len, rows)), f"{name} should have {len(rows)} rows"
    assert all(each in found for each in rows), f"{name} has a wrong row"
