"""Reads the test vectors."""

import json
from pathlib import Path
from typing import Any, Final

Json = dict[str, Any]
DIRECTORY: Final = Path(__file__).resolve().parent.parent / "vectors"


def load(name: str) -> Json:
    content: Json = json.loads((DIRECTORY / name).read_text(encoding="utf-8"))
    return content
