"""Faults in what the SDK says about payments."""

import pytest
from tests.simulator.claims import check_claims
from tests.simulator.faults.planting import planted

from tallystick.base import batches, connection, repeated_requests
from tallystick.base.resolution import Resolver
from tallystick.transport import unconfirmed_refusals


@planted(says="_many of .* (was paid, but the SDK said|is not in the log)", scene=check_claims)
def one_envelopes_error_stands_for_its_batch(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(batches, "_batch_error", lambda _, failure, **__: failure)


@planted(says="was paid twice", scene=check_claims)
def every_unknown_outcome_is_retryable(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(unconfirmed_refusals, "can_repeat", lambda _: True)


@planted(says="cannot tell a repeat from a conflict", scene=check_claims)
def a_used_key_is_not_looked_up(patch: pytest.MonkeyPatch) -> None:
    async def unchanged(error, *_):
        return error

    patch.setattr(connection, "with_original", unchanged)


@planted(says="is not in the log", scene=check_claims)
def any_request_under_a_used_key_is_a_repeat(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(repeated_requests, "is_same_request", lambda *_: True)


@planted(says="stream of .* (was paid, but the SDK said|is not in the log)", scene=check_claims)
def a_messages_first_envelope_stands_for_all(patch: pytest.MonkeyPatch) -> None:
    split = Resolver._split
    patch.setattr(Resolver, "_split", lambda *arguments: split(*arguments)[:1])
