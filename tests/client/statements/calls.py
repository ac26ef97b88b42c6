"""Synthetic histories of a seller's account, with the records that a gateway writes."""

from dataclasses import dataclass, field

from tallystick.reading.history import HistoryRecord
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.records import (
    Capture,
    CaptureSource,
    CardTerms,
    CorrectionReason,
    Refund,
    Reserve,
    ServedUsage,
    Transfer,
)
from tallystick_ledger.results import Cause, Effect


def an_id(number):
    """Returns a distinct 16-byte ID. Like real IDs, consecutive ones are not adjacent."""
    return ((number + 1) * 0x9E3779B97F4A7C15F39CC0605CEDC835 % 2**128).to_bytes(16, "big")


LEDGER = bytes([1]) * 32
SHOP, CARD, UNIT, OWNER, INPUT, OUTPUT = (bytes([n]) * 16 for n in range(2, 8))


@dataclass
class Calls:
    account: bytes = SHOP
    entries: list = field(default_factory=list)
    sequence: int = 0

    def charge(self, at_ns, customer, amount, model, end_user=NO_ID, used=None):
        """Adds a hold just before `at_ns` and its capture, and returns the capture's sequence."""
        hold, shop = an_id(2**64 + self.sequence), self.account
        terms = CardTerms(CARD, model, end_user=end_user)
        self._add(at_ns - 1, Reserve(customer, shop, amount + 5, 2**63, terms=terms), (), hold)
        usage = ServedUsage(lines=tuple(sorted((used or {INPUT: 7, OUTPUT: 3}).items())))
        effects = (
            Effect(Cause.CAPTURE, 0, customer, shop, amount, hold, CARD),
            Effect(Cause.RELEASE, 0, customer, shop, 5, hold),
        )
        source = CaptureSource.PROVIDER_REPORTED
        return self._add(at_ns, Capture(hold, amount, source, final=True, usage=usage), effects)

    def transfer(self, at_ns, customer, amount):
        return self._add(at_ns, Transfer(customer, self.account, amount), ())

    def refund(self, at_ns, customer, amount, cited):
        effect = Effect(Cause.REFUND, 0, self.account, customer, amount, NO_ID)
        return self._add(at_ns, Refund(cited, amount, next(iter(CorrectionReason))), (effect,))

    def _add(self, at_ns, record, effects, made=b""):
        data = record.encode(b"\1" * record.nonce_bytes)
        self.sequence += record.record_count
        envelope = an_id(self.sequence), self.sequence, bytes(32), Code.OK, 0
        self.entries.append(
            HistoryRecord(
                self.sequence, at_ns, False, *envelope, data[:128], effects, data[128:], made
            )
        )
        return self.sequence
