"""The names of the files in an operator's directory."""

from typing import Final

OPERATOR_KEY_FILE: Final = "operator.key"
AUTHORITY_DIRECTORY: Final = "authority"
