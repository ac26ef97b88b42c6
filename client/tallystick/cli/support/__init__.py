"""Options, sessions, argument parsing and output that the subcommands share."""
