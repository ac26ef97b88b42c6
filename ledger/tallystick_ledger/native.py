"""Imports the optional Rust extension `tallystick_core`, if it is installed.

The extension speeds up tree hashing and signing. Its results are identical to those of the pure
Python code.
"""

try:
    import tallystick_core as core
except ImportError:
    is_installed = False
else:
    is_installed = True

__all__ = ["core", "is_installed"]
