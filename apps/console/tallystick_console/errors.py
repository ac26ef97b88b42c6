"""The console's errors."""

from tallystick import TallystickError


class PageError(TallystickError):
    """A request that cannot be served. The message is already in the visitor's language.

    `reason` is for the log, and `field` names the form's input that is at fault.
    """

    code = "PAGE_ERROR"

    def __init__(self, message: str, status: int = 400, reason: str = "", field: str = "") -> None:
        super().__init__(message)
        self.field = field
        self.status = status
        self.reason = reason


class IdentityProviderError(TallystickError):
    """An OpenID Connect provider is down, has refused a login, or has sent something invalid."""

    code = "IDENTITY_PROVIDER_ERROR"

    def __init__(self, message: str, *, is_down: bool = False) -> None:
        super().__init__(message)
        self.is_down = is_down
