"""The cache, or *projection*: a SQLite file that is built from accounts' histories.

    projection_sync, _sync_steps   read new entries from the ledger, and repair after a restore
    _cursors                       remembers how far each account has been read
    sqlite_projection              opens a file, books each entry once, and makes statements
    _postings                      reads postings and usage, singly or as totals
    _booking                       turns an entry into rows: one in `charge` for each paying account
    _sums                          adds those rows up by time, customer and model
    _corrections                   relates refunds to the payments that they cite
    _third_parties                 finds the grants and other accounts that paid for customers
    _slim, _recent                 variants without old postings, and without the archive
    _layouts, _tables              the three kinds of file, and how they store IDs
    _migrations                    converts the files of earlier releases

`statements.reports` queries the sums.
"""
