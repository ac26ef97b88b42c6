"""The two public price catalogs, imported once because a full import takes seconds."""

import pytest

from tallystick.prices import Bundled, ImportPolicy, PriceCatalog, bundled_book

ALL_POLICIES = ImportPolicy(repair=True, free_zeros=True, same_as_parents=True)


@pytest.fixture(scope="session")
def litellm() -> PriceCatalog:
    return bundled_book(Bundled.LITELLM)


@pytest.fixture(scope="session")
def genai() -> PriceCatalog:
    return bundled_book(Bundled.GENAI)


@pytest.fixture(scope="session")
def genai_filled() -> PriceCatalog:
    return bundled_book(Bundled.GENAI, ALL_POLICIES)
