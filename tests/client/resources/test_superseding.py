"""After a price list is published, no other card of its provider prices one of its models."""

from types import SimpleNamespace

import pytest

from tallystick import InvalidArgument
from tallystick.resources._superseding import WantedCard, choose_superseded

NONE = bytes(16)


def card(models, provider="acme", begins=10, ends=0):
    """Returns a card whose ID is its models, each of which is a letter."""
    row = SimpleNamespace(card=models.encode(), effective_from_ns=begins, superseded_from_ns=ends)
    return SimpleNamespace(
        row=row, models=(*models,), providers=(provider,), is_end=models == "-", text=str
    )


def choose(parts, *own, requested=NONE, published=None):
    wanted = [WantedCard({*each}, published and published.row) for each in parts.split()]
    return choose_superseded(wanted, own, "acme", requested)


def test_each_card_supersedes_the_most_similar_one_that_the_list_covers():
    assert choose("ab cd e", card("de"), card("bc"), card("-")) == [b"bc", b"de", b"-"]
    assert choose("a", card("b"), card("a", "other")) == [NONE]
    assert choose("a", card("ab"), requested=b"ab") == [b"ab"]


@pytest.mark.parametrize(
    "own", [[card("ac")], [card("a"), card("b")], [card("ab", ends=20), card("ba", begins=20)]]
)
def test_a_card_that_would_survive_is_refused(own):
    with pytest.raises(InvalidArgument):
        choose("ab", *own)


def test_a_repeat_ignores_only_earlier_and_later_cards():
    same = card("a", begins=20, ends=30)
    assert choose("a", card("ab", ends=20), same, card("ac", begins=30), published=same) == [NONE]
    for rival in card("ab", ends=21), card("ac", begins=29):
        with pytest.raises(InvalidArgument):
            choose("a", same, rival, published=same)
