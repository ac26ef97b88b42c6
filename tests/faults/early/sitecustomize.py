"""Preloads modules while a node's process is still single-threaded.

libfiu's wrappers call dlsym while holding their own lock. The dynamic loader holds the lock that
dlsym needs, and opens files through those wrappers. Loading a shared library while other threads
run can therefore deadlock, as happened occasionally at startup in `getaddrinfo` for the metrics
port. Nodes without libfiu are not affected.
"""

import encodings.idna  # noqa: F401 - for its effect
