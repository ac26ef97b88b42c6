"""The trailing metadata with which a node says why it has denied a read."""

from enum import StrEnum
from typing import Final

REASON_KEY: Final = "tallystick-reason"
# Beside OTHER_PRINCIPAL: the principal of the key that signed the read token, in hex.
PRINCIPAL_KEY: Final = "tallystick-principal"


class Reason(StrEnum):
    """The values of `REASON_KEY`. Other denials have none."""

    INVALID_TOKEN = "invalid_token"  # noqa: S105 - not a secret
    """The token is malformed, not signed for this call, or does not fit the node's clock."""
    OTHER_PRINCIPAL = "other_principal"
    """The request names another principal than the key's."""
