"""Imports structlog without `rich`. A program that runs a node imports this module first.

structlog loads `rich` whenever it is installed, only to decorate tracebacks.
"""

import sys
from importlib import import_module

if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment]  # how Python blocks an import
    try:
        import_module("structlog")
    finally:
        del sys.modules["rich"]
