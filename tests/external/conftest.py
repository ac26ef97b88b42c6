"""Fixtures that these tests share with those of the price catalogs."""

from tests.client.prices.conftest import genai, genai_filled

__all__ = ["genai", "genai_filled"]
