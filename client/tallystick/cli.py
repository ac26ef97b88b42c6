"""The entry point of the `tallystick` command."""

from tallystick_cli import main

__all__ = ["main"]
