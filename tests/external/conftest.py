"""Fixtures shared with the price catalog tests."""

from tests.client.prices.conftest import genai, genai_filled

__all__ = ["genai", "genai_filled"]
