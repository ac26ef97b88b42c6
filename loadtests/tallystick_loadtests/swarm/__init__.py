"""Runs Locust load tests against a cluster."""
