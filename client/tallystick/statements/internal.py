"""What the command line and the console use of this package, beyond its public modules.

These names can change in any release. `tallystick reconcile` also has `reconciliation` to itself,
which is left out here because it is slow to import.
"""

from tallystick.statements._cached_bills import Bills, CachedBills
from tallystick.statements._charges import moved_amounts
from tallystick.statements._figures import Figures, Payer, Payers, classify_payer, compute_figures
from tallystick.statements._old_charges import ChargeReader, OldChargesUnreadable
from tallystick.statements._sales import (
    largest_customers,
    paying_grants,
    read_payers,
    sums_by_payer,
)
from tallystick.statements.cache._recent import RecentProjection
from tallystick.statements.cache._slim import Retention, SlimProjection, SlimSync, sync_of
from tallystick.statements.exports._export_store import Store, is_url, open_store
from tallystick.statements.exports._finished_days import FinishedDays, restore_epoch

__all__ = [
    "Bills",
    "CachedBills",
    "ChargeReader",
    "Figures",
    "FinishedDays",
    "OldChargesUnreadable",
    "Payer",
    "Payers",
    "RecentProjection",
    "Retention",
    "SlimProjection",
    "SlimSync",
    "Store",
    "classify_payer",
    "compute_figures",
    "is_url",
    "largest_customers",
    "moved_amounts",
    "open_store",
    "paying_grants",
    "read_payers",
    "restore_epoch",
    "sums_by_payer",
    "sync_of",
]
