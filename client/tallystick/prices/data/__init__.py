"""The copies of public price catalogs that ship with the package.

NOTICE.md lists their sources.

| file | contents | source, licence |
|---|---|---|
| litellm-1.109.1.json.gz | 4,553 entries | BerriAI/litellm, MIT |
| genai-prices-data.v2.json.gz | 1,466 models | pydantic/genai-prices, MIT |

These prices are point-in-time snapshots collected by third parties, not binding offers.
"""

import gzip
from importlib.resources import files
from typing import Final

LITELLM: Final = "litellm-1.109.1.json.gz"
LITELLM_DATE: Final = "2026-11-25"  # when it was copied, because the file has no date
GENAI: Final = "genai-prices-data.v2.json.gz"


def read(name: str) -> bytes:
    """Returns the decompressed contents of a bundled price catalog."""
    return gzip.decompress(files(__package__).joinpath(name).read_bytes())
