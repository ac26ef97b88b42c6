"""The subcommands of `tallystick`, one module for each command or group of commands."""
