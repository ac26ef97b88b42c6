"""Benchmarks etcd and PostgreSQL on the same machine, for comparison.

`comparison` runs the pairs and `table` prints them. `etcd` and `postgres` start a baseline system
(a "peer") and drive it with its own load tool. loadtests/README.md explains the limits of the
comparison.
"""
