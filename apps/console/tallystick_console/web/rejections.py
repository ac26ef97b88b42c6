"""Shows why the gateway has refused a change, in the visitor's language."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from tallystick_console.errors import PageError
from tallystick_console.web.site import PageRequest
from tallystick_console.web.text import translatable
from tallystick_gateway.problems.errors import Conflict, DebitPending, NameTaken, NotFound, Rejected

_LABELS: Final = {
    "amount": translatable("Amount"),
    "code": translatable("Takeover code"),
    "contact": translatable("Contact"),
    "daily": translatable("Daily"),
    "display_name": translatable("Display name"),
    "expires": translatable("Expires"),
    "file": translatable("CSV file"),
    "member": translatable("Member"),
    "models": translatable("Models"),
    "monthly": translatable("Monthly"),
    "name": translatable("Name"),
    "note": translatable("Note"),
    "total": translatable("In total"),
} | dict.fromkeys(("id", "reference"), translatable("Payment ID"))


def translate(visit: PageRequest, error: Rejected) -> str:
    values = {
        x: translate(visit, y) if isinstance(y, Rejected) else y for x, y in error.values.items()
    }
    message, label = visit.gettext(error.template, **values), _LABELS.get(error.field)
    return f"{visit.gettext(label)}: {message}" if label else message


@contextmanager
def rejections(visit: PageRequest) -> Iterator[None]:
    """Turns a refusal into a `PageError`. Each page runs inside this."""
    try:
        yield
    except Rejected as error:
        field = "reference" if error.field == "id" else error.field  # `id` is a hidden default
        status = 409 if isinstance(error, NameTaken | Conflict) else 400
        raise PageError(translate(visit, error), status, field=field) from None
    except NameTaken:
        raise PageError(
            visit.gettext("An API key already has this name."), 409, field="name"
        ) from None
    except DebitPending:
        message = visit.gettext(
            "A debit of this customer is still pending. Send this form again later."
        )
        raise PageError(message, 409) from None
    except NotFound:
        raise visit.not_found() from None
