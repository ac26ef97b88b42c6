"""`tallystick bench --beside PEER`: the ledger and other systems in turn, on one machine.

`compare` runs the pairs, `table` prints them, `etcd` and `postgres` start a peer and drive it with
its own load tool. loadtests/README.md says what can be compared and what cannot.
"""
