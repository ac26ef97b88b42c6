"""Cluster membership, node recovery and restores from backup."""
