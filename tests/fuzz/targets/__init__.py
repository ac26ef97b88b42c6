"""Python fuzz targets, one module each with `run(data)`. Native targets are in `core/fuzz`.

A target accepts any bytes and raises on an undocumented error or a violation of a property that its
module describes. Targets are imported by name, because the fuzzer instruments only modules imported
after it.
"""

from typing import Final

PYTHON_TARGETS: Final = ("formats", "papers", "proofs", "settings", "wire")
