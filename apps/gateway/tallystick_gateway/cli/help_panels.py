"""The panels in which `tallystick gateway --help` lists the subcommands."""

from typing import TYPE_CHECKING, Final

from typer.core import TyperGroup

if TYPE_CHECKING:
    from typer._click.core import Context

PANELS: Final = {
    "Set up and run": ("init", "run", "status", "names", "uncharged"),
    "Customers": ("add-customer", "customers", "customer", "invite", "custody"),
    "API keys": ("new-key", "keys", "restrict", "limit", "discount", "rotate", "revoke", "attach"),
    "A hub's providers": (
        "add-provider",
        "providers",
        "accept-provider",
        "pause-provider",
        "remove-provider",
    ),
    "As a provider or customer": ("join", "renew", "leave", "authorize", "takeover-code"),
    "Admin API": ("new-token", "tokens", "revoke-token"),
    "Audit log": ("audit-log", "export-audit-log", "verify-audit-log"),
    "Database": ("backup", "restore", "repeat-revocations", "upgrade-database", "rotate-secret"),
}


class PanelGroup(TyperGroup):
    """A command group whose help has the panels and the order of `PANELS`."""

    def get_help(self, ctx: "Context") -> str:
        for title, names in PANELS.items():
            for name in names:
                self.commands[name] = self.commands.pop(name)  # moves it to the end
                vars(self.commands[name])["rich_help_panel"] = title
        return super().get_help(ctx)
