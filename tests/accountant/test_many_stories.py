"""Many stories, in which every listed pair of situations meets."""

import pytest
from tests.accountant.ledger import MAX_STORIES, running_node
from tests.accountant.story import PAIRS, Story

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(1_200)]


def play(node, directory, seed):
    """Checks a story's figures, and returns the pairs that have met in it."""
    print(f"python -m tests.accountant --seed {seed} --stories 1 --views 2")
    return Story(node, directory / str(seed), seed, 2).play()


def test_stories_until_each_pair_has_met(tmp_path):
    missing = set(PAIRS)
    with running_node(tmp_path) as node:
        for count, seed in enumerate(range(100, 100 + MAX_STORIES)):
            if count < 20 or missing:
                missing -= play(node, tmp_path, seed)
    assert not missing


def test_further_stories(tmp_path):
    with running_node(tmp_path) as node:
        for seed in range(200, 200 + MAX_STORIES):
            assert play(node, tmp_path, seed)
