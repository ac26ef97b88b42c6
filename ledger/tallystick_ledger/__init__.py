"""The ledger's data formats, signatures and executable specification.

Pure, deterministic Python without I/O. Nothing in this package reads a clock, uses randomness,
opens a file or starts a thread. The same input gives the same output on every machine, so nodes,
clients and auditors can check one another.
"""
