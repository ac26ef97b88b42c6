"""Node administration: join, key backup and rotation, recovery, repair and audit."""
