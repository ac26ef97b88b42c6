"""On a machine's PYTHONPATH, makes segments and snapshots frequent, and reports each cut point."""

import os
import socket
import sys

from tallystick_node import limits

for name, value in ("SEGMENT_ENTRIES", 64), ("SEALED_ROWS_BYTES", 1), ("SNAPSHOT_LOG_FACTOR", 1):
    if not hasattr(limits, name):
        sys.exit(f"{limits.__name__} has no {name}")
    setattr(limits, name, value)

if "AWS_ENDPOINT_URL" in os.environ:  # the server would refuse a signature by an earlier clock
    from botocore.auth import SigV4Auth

    SigV4Auth.add_auth = lambda *_: None


def report(step: str) -> None:
    """Waits until the test either closes the connection or cuts the power."""
    with socket.create_connection((os.environ["TEST_HOST"], cut_points.PORT)) as connection:
        connection.sendall(f"{step}\n".encode())
        connection.recv(1)


if "tallystick_node" in sys.orig_argv:
    import cut_points
    import kill_points

    kill_points.add(cut_points.ALL + kill_points.DELETING, report)
