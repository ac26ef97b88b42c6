"""What applications and `status` say about a ledger whose rules are not the newest."""

from typing import Final

from tallystick.errors import ConfigurationError
from tallystick_ledger import rules
from tallystick_ledger.code_messages import UPGRADE_ADVICE

# Earlier versions have no holds under a mandate or across ledgers, and no late captures.
_OLDEST_FOR_APPLICATIONS: Final = rules.THIRD


def require_rules_for_applications(version: int, ledger: str = "The ledger") -> None:
    """Raises `ConfigurationError` if a gateway or a relayer cannot run on a rules version."""
    if version < _OLDEST_FOR_APPLICATIONS:
        raise ConfigurationError(
            f"{ledger} uses rules version {version}, which is too old.", advice=UPGRADE_ADVICE
        )


def old_rules_problem(version: int) -> str:
    return (
        f"The ledger uses rules version {version}, but version {rules.NEWEST} charges and limits "
        f"correctly in more cases. {UPGRADE_ADVICE}"
    )
