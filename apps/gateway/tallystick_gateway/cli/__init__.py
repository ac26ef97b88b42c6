"""The subcommands of `tallystick gateway`, by subject."""
