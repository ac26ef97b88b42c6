"""Benchmarks and load tests that measure a real cluster."""
