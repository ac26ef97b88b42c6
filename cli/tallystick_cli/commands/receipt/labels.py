"""Verifies and describes the labels of a receipt: what was paid, for what, and to whom."""

from dataclasses import dataclass
from typing import Any, Final

from tallystick.texts.amounts import format_amount
from tallystick_cli.commands.receipt.usage import named_usage
from tallystick_cli.support.record_descriptions import call_price, partial_capture
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.labels import Bundle, Labels
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import decode
from tallystick_ledger.results import Cause

_MAX_NAME: Final = 64  # as in an address book


@dataclass(frozen=True, slots=True)
class ProvedLabels:
    """Labels that enough nodes have signed. `payee_name` is only the sender's claim."""

    labels: Labels
    payee_name: str

    def facts(self, receipt: SignedReceipt) -> list[tuple[str, str]]:
        """Describes a charge. The amount is what moved on the account, without others' grants."""
        labels, usage = self.labels, named_usage(receipt, self.labels)
        if usage is None or not receipt.outcome.is_ok:
            return []
        paid = [x for x in receipt.decoded_effects() if x.cause in {Cause.CAPTURE, Cause.METER}]
        if not paid:  # the ledger does not check the usage of a repeated capture
            return [("usage", f"{usage.text}, with no payment by this record")]
        amount = format_amount(sum(x.amount for x in paid), labels.symbol, labels.exponent)
        name = f", called {self.payee_name!r} (name not proved)" if self.payee_name else ""
        if capture := partial_capture(decode(receipt.record), paid):
            price = format_amount(capture.amount, labels.symbol, labels.exponent)
            amount += f" towards {call_price(capture, price)},"
        return [
            ("paid", f"{amount} for {usage.text}"),
            ("payee", f"account {paid[0].credit_account.hex()}{name}"),
        ]

    @property
    def data(self) -> dict[str, Any]:
        labels = self.labels
        ids = {"account": labels.account.hex(), "unit": labels.unit.hex()}
        unit = {"symbol": labels.symbol, "exponent": labels.exponent}
        return ids | unit | {"unproved_payee_name": self.payee_name or None}


def proved_labels(
    receipt: SignedReceipt, history: History, quorum: int | None
) -> ProvedLabels | None:
    """Returns a verified receipt's labels, or None unless a quorum of nodes signed some.

    Raises:
        ProofError: The labels were altered.
    """
    bundle = Bundle.of(receipt)
    if bundle is None:
        return None
    labels, signers = Labels.verify(bundle.labels, receipt, history)
    if len(signers) < (quorum or history.check(receipt.checkpoint).node_count):
        return None
    return ProvedLabels(labels, bundle.payee_name[:_MAX_NAME])
