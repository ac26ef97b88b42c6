"""Formatting and languages."""

import re

import pytest
from babel.messages.extract import DEFAULT_KEYWORDS, extract_from_dir
from babel.messages.pofile import read_po
from tests.apps.console.browsing import text as text_of

import tallystick_gateway
from tallystick.renewals.expiries import STATES
from tallystick_cluster import shop
from tallystick_console.web import text
from tallystick_gateway.problems.seller_problems import ProblemKind


@pytest.mark.parametrize(
    ("steps", "exponent", "large", "small"),
    [
        (0, 9, "0.00", ""),
        (1_234_567_890_120, 9, "1,234.56", "789012"),
        (12_345, 9, "0.0000123", "45"),
        (-500_000_000, 9, "\N{MINUS SIGN}0.50", ""),
        (2**128 - 1, 0, "340,282,366,920,938,463,463,374,607,431,768,211,455", ""),
    ],
)
def test_amounts_are_exact_with_their_last_digits_muted(steps, exponent, large, small):
    assert [*map(text_of, text.amount(steps, exponent).split("<small>"))] == [large, small]


@pytest.mark.parametrize(
    ("chosen", "accepted", "language"),
    [("", "zh-TW,en;q=0.5", "zh-CN"), ("en", "zh", "en"), ("x", "de, ZH", "zh-CN"), ("", "", "en")],
)
def test_language_is_the_users_choice_or_the_browser_default(chosen, accepted, language):
    assert text.choose_language(chosen, accepted) == language


def test_invisible_characters_of_a_name_become_visible():
    page = (
        text.templates("en").from_string("{{ name }}").render(name="a\N{RIGHT-TO-LEFT OVERRIDE}<")
    )
    assert text_of(page) == r"a\u202e<"


def messages() -> set[str]:
    methods = [("**.py", "python"), ("**.html", "jinja2.ext:babel_extract")]
    options = {"**.html": {"silent": "false", "trimmed": "true"}}
    keywords = DEFAULT_KEYWORDS | {"translatable": None}
    found = [*extract_from_dir(text.PACKAGE, methods, options, keywords)]
    for package in (text.PACKAGE, *tallystick_gateway.__path__, *shop.__path__):
        errors = dict.fromkeys(("Rejected", "AlreadyTaken", "Conflict", "translatable"))
        found += extract_from_dir(package, methods[:1], {}, errors)
    wordings = {x for kind in ProblemKind for x in (kind.value.cause, kind.value.cure)}
    return {*wordings, *STATES} | {
        each[2] if isinstance(each[2], str) else each[2][0] for each in found
    }


@pytest.mark.thorough
def test_translation_matches_the_messages_and_placeholders_in_use():
    with (text.PACKAGE / "locale" / "zh_CN.po").open("rb") as file:
        catalog = {each.id: each.string for each in read_po(file) if each.id}
    assert messages() ^ catalog.keys() == set()
    for message, translation in catalog.items():
        english, chinese = (sorted(re.findall(r"%\(\w+\)s|%%?", x)) for x in (message, translation))
        assert translation
        assert "你" not in translation, "The console addresses its reader as 您."
        assert not re.search(r"(?i)\btoken\b", translation), "A token is 词元."
        assert english == chinese, message
