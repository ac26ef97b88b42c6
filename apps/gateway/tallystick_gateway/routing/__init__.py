"""Chooses the provider and the model server for each call."""
