"""Credits customers for payments made outside the ledger: see docs/guides/top-up.md."""

from tallystick_gateway.store.codes import CODE_SOURCE, MAX_CODES, CodeBatch, new_batch_id
from tallystick_gateway.store.payments import Credit
from tallystick_gateway.top_up.float_account import open_float
from tallystick_gateway.top_up.service import FloatStatus, TopUps, payment_url

__all__ = [
    "CODE_SOURCE",
    "MAX_CODES",
    "CodeBatch",
    "Credit",
    "FloatStatus",
    "TopUps",
    "new_batch_id",
    "open_float",
    "payment_url",
]
