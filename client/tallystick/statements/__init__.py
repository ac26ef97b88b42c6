"""Account statements and exports, updated incrementally from the ledger.

    usage        pure: the metered quantities of one history entry
    projection   a resumable, rebuildable SQLite file of postings with running balances
    follow       updates a projection from the ledger
    slim         the console's projection, which deletes old rows and keeps daily sums
    reports      queries on the sums and charges that a projection keeps
    statement    pure: opening and closing balances, movements, and their reconciliation
    table        flat rows of postings and usage, for CSV and Parquet (extra `export`)
    focus        charges as FOCUS 1.2 rows
    subsidy      what grants paid to each payee, and what those payees paid the grantee

The ledger's history (`tallystick.reading.history`) is the source of truth, so everything here can
be deleted and rebuilt. Amounts are ints in minor units.
"""
