"""The steps at which a node lets the test cut the power, besides those of `kill_points.py`."""

PORT = 9_000
SEALING = (
    "before storage.segments.SegmentWriter.finish",
    "before storage.segments.sync_directory",  # just after the rename
    "after storage.Store.seal",
    "after storage.Store.free_rows",
)
SNAPSHOT = (
    "before storage.snapshots._HashingWriter.finish",
    "before storage.snapshots.sync_directory",
    "after storage.snapshots.Snapshots.write",
)
MEMBERSHIP_CHANGE = "before app.Node._on_new_nodes"

ALL = (*SEALING, *SNAPSHOT, MEMBERSHIP_CHANGE)
