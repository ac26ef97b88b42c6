"""Shows type checkers the released path of `tallystick_cli`, which is an alias at run time."""

from tallystick_cli import main as main
