"""Ledger names that could be confused with other names are rejected."""

import pytest

from tallystick.errors import InvalidArgument
from tallystick.texts.name_validation import require_distinct, require_name_size


@pytest.mark.parametrize(
    "text",
    [
        "gpt-5",
        "GPT 5",
        "Model A4B  (free)",  # price catalogs have names like this
        "\u6a21\u578b\uff08\u5927\uff09",
        "\u043c\u043e\u0434\u0435\u043b\u044c-5",
        "TNF\u03b1",
        "Europe \u2013 West",
    ],
)
def test_a_name_may_have_letters_of_any_language(text: str) -> None:
    assert require_distinct(text) == text


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("gpt-5 ", "ends with a space. The space would be invisible. Register 'gpt-5'"),
        ("gpt\u200b-5", "ZERO WIDTH SPACE"),
        ("gpt\u00a05", "NO-BREAK SPACE"),
        ("gpt\u20115", "looks like 'gpt-5'"),
        ("gpt\u20135", "looks like 'gpt-5'"),
        ("\uff47pt-5", "looks like 'gpt-5', but uses different characters. Register 'gpt-5'"),
        ("\U0001d420pt-5", "looks like 'gpt-5'"),
        ("g\u0440t-5", "mixes Latin and Cyrillic letters"),
    ],
)
def test_a_name_that_looks_like_another_is_refused(text: str, cause: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        require_distinct(text)
    assert cause in str(caught.value)


def test_name_with_a_lone_surrogate_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="not valid UTF-8"):
        require_name_size("zo\udceb")
