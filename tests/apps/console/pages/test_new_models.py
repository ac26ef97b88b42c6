"""What the form proposes for a new model."""

from tallystick_console.pages.new_models import _proposal
from tallystick_gateway.facts.model import ModelFacts


def test_an_unknown_self_hosted_model_gets_room_to_reason():
    assert _proposal(ModelFacts("own", is_self_hosted=True))["max_output"] == "32768"
