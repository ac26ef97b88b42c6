"""Simulates the distance between real processes on one machine, without root."""
