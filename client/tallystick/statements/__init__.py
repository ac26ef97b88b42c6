"""Bills, statements and exports, which are updated incrementally from accounts' histories.

    _figures         pure: **who has paid, and what a period's sales add up to**
    bills            pure: a `Bill` for each customer, from those figures
    statement        pure: opening and closing balances, movements, and their reconciliation
    usage            pure: the metered quantities of one history entry
    _charges         pure: what one record charged
    cache/           a SQLite file of postings, charges and their sums
    reports          queries on the cache's sums and charges
    _old_charges     single charges, also those that the console's cache has deleted
    _sales           the sums that `_figures` needs, for the console
    _cached_bills    the same for `tallystick bill`
    grant_report     what grants paid to each payee, and what those payees paid the grantee
    exports/         CSV, Parquet, FOCUS and invoices
    commission       what a provider owes its hub
    reconciliation/  a provider's request log, compared with its payments
    internal         the private names that the command line and the console use

docs/architecture.md has a reading order. The ledger's history (`tallystick.reading.history`) is the
source of truth, so the cache can be rebuilt from it. Amounts are ints in minor units.
"""
