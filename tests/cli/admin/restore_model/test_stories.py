"""Whoever the nightly check says can restore does, and approves no loss without seeing it."""

from collections import Counter
from contextlib import closing

import pytest
from tests.cli.admin.restore_model.paper_world import PaperWorld
from tests.cli.admin.restore_model.real_world import RealWorld
from tests.cli.admin.restore_model.story import Story

pytestmark = pytest.mark.extended

SITUATIONS = {"join", "abandoned join", "removal", "absent", "attesting", "other end"}
SITUATIONS |= {"replaced", "late signer", "loss"}


@pytest.mark.timeout(2_400)
def test_the_promised_parties_restore_twice():
    seen = Counter()
    for seed in range(600):
        story = Story(PaperWorld(), seed)
        story.live(seed % 9)
        if story.choose_survivors():
            story.muddle()
            first = story.restore()
            story.lose_restored_nodes()
            assert story.restore() != first, seed
            seen += story.seen
    assert seen.keys() == SITUATIONS


@pytest.mark.cluster
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_promised_parties_restore_real_nodes(tmp_path, seed):
    with closing(RealWorld(tmp_path)) as world:
        world.found()
        story = Story(world, seed)
        story.live(2)
        assert story.choose_survivors()
        story.muddle()
        story.restore()
        for owner in story.owners:
            world.start(owner)
        world.wait_until_up(story.owners[0])
        world.add_record(story.owners[0])
