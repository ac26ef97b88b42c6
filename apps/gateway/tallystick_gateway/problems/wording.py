"""How a kind of problem is put into words: see `seller_problems.py`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Wording:
    """The templates of one kind of problem.

    Attributes:
        cause: What is wrong. The value `reason` is translated if it is `translatable`, and the
            value `state` is itself a template.
        cure: What to do. It ends with a colon if there is a command.
        command: Runs where `gateway status` does. The reader replaces words in capitals.
        page: The console's page for the cure.
        is_dismissible: Whether the gateway cannot see the cure, so that the seller marks it as
            done. A notice of a past event also ends by itself after some days.
        needs_person: False for a notice that `gateway status --check` ignores.
    """

    cause: str
    cure: str
    command: str = ""
    page: str = ""
    is_dismissible: bool = False
    needs_person: bool = True
