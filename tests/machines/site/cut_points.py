"""The steps at which a node lets the test cut the power, besides those of `kill_points.py`."""

PORT = 9_000
SEALING = (
    "before node.storage.segments.SegmentWriter.finish",
    "before node.storage.segments.sync_directory",  # just after the rename
    "after node.storage.Store.seal",
    "after node.storage.Store.free_rows",
)
SNAPSHOT = (
    "before node.storage.snapshots._HashingWriter.finish",
    "before node.storage.snapshots.sync_directory",
    "after node.storage.snapshots.Snapshots.write",
)
MEMBERSHIP_CHANGE = "before node.app.Node._on_new_nodes"

ALL = (*SEALING, *SNAPSHOT, MEMBERSHIP_CHANGE)
