"""Credits customers for payments made outside the ledger: see docs/guides/top-up.md."""

from tallystick_gateway.store.codes import MAX_CODES, new_batch_id
from tallystick_gateway.store.payments import Credit
from tallystick_gateway.top_up.float_account import open_float
from tallystick_gateway.top_up.service import TopUps, payment_url

__all__ = ["MAX_CODES", "Credit", "TopUps", "new_batch_id", "open_float", "payment_url"]
