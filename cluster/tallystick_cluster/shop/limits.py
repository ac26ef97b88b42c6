"""The intervals and limits of a shop."""

from typing import Final

# Between two rounds of the backup. A lost machine loses about this much.
BACKUP_EVERY_S: Final = 10.0
# An idle shop checks its whole backup only this often, because a bucket charges for each request.
IDLE_BACKUP_EVERY_S: Final = 60.0
# A backup that is older no longer keeps the promise of the guide, so it is a problem.
BACKUP_STALE_S: Final = 120
# How long a stopping shop waits for the last round.
LAST_ROUND_S: Final = 60.0
# The encrypted copies of database, settings and keys. The earlier ones stand in for a damaged one.
COPY_COUNT: Final = 4
# How often the newest copy is read back, so that damage does not wait for the next change.
VERIFY_COPY_EVERY_S: Final = 3_600
HEARTBEAT_EVERY_S: Final = 10.0
# Several heartbeats, so that a slow upload or a small difference of clocks ends no shop.
HEARTBEAT_FRESH_S: Final = 60
# How long a start waits for a backup that does not respond.
BACKUP_TIMEOUT_S: Final = 30.0
# How soon a shop stops selling once its backup process has found it outdated.
PROGRESS_CHECK_EVERY_S: Final = 1.0
NODE_CHECK_EVERY_S: Final = 10.0
# After this time without a leader, a starting shop says what it waits for.
SLOW_START_S: Final = 30.0
# How long a restore is listed unless the seller marks it as done: longer than the gateway lists the
# restore of the ledger, whose notice this one replaces.
RESTORE_NOTICE_S: Final = 7 * 86_400
# Unused custody keys in a row after which a restore stops looking for lost customers.
CUSTODY_GAP: Final = 100
