"""Reads which member a request names, if its API key acts for the team's members."""

from collections.abc import Iterable
from contextlib import suppress

from tallystick_gateway import limits
from tallystick_gateway.apis import MESSAGES
from tallystick_gateway.apis.base import Api
from tallystick_gateway.apis.json_codec import Json, as_object
from tallystick_gateway.customers.acting import HEADER_PREFIX, USER_FIELD
from tallystick_gateway.customers.rules import normalize
from tallystick_gateway.problems.errors import Rejected, invalid_request


def named_member(source: str, api: Api, body: Json, headers: Iterable[tuple[bytes, bytes]]) -> str:
    """Returns the identity in the one place that the key's lead has chosen.

    Raises:
        ApiError: That place does not have exactly one name.
    """
    name: object
    if source != USER_FIELD:
        header = source.removeprefix(HEADER_PREFIX)
        values = [value for key, value in headers if key.lower() == header.encode()]
        # Of two values, one may be the end user's own.
        name = values[0].decode(errors="replace") if len(values) == 1 else None
        place = f"the header {header}"
    elif api is MESSAGES:
        name = as_object(body.get("metadata")).get("user_id")
        place = "the field metadata.user_id"
    else:
        name = body.get(USER_FIELD)
        place = "the field user"
    if isinstance(name, str) and len(name) <= limits.MAX_IDENTITY_CHARACTERS:
        with suppress(Rejected):
            return normalize(name)
    message = f"This API key acts for its team's members. Name one member in {place}."
    if any(key.lower() == b"x-openwebui-user-jwt" for key, _ in headers):
        message += " In Open WebUI, unset FORWARD_USER_INFO_HEADER_JWT_SECRET."
    raise invalid_request(None, message, "member_required")
