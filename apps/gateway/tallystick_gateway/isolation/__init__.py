"""Keeps one caller or provider from using up a worker's connections, memory or processor time."""
