"""Finds other projects' test data, which is not in this repository. See README.md."""

import gzip
import json
import os
from pathlib import Path
from typing import Any

_START = Path.cwd()  # tests change the working directory


def path(name: str) -> Path:
    return _START / os.environ["EXTERNAL_DATA"] / name


def read_json(name: str) -> Any:
    content = path(name).read_bytes()
    return json.loads(gzip.decompress(content) if name.endswith(".gz") else content)


def usages() -> list[dict[str, Any]]:
    """Real API responses with their prices."""
    return read_json("data/genai-prices/usages.json.gz")
