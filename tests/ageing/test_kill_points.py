"""A process only prints an error in its `sitecustomize`, so a stale step would kill nothing."""

import pytest
from tests.ageing.site import kill_points
from tests.machines.site import cut_points

pytestmark = pytest.mark.thorough

STEPS = (*kill_points.WRITING, *kill_points.DELETING, *kill_points.INSTALLING, *cut_points.ALL)


@pytest.mark.parametrize("step", STEPS)
def test_each_step_names_a_function_of_the_product(step):
    owner, name = kill_points.place_of(step)
    assert callable(getattr(owner, name))
