"""The web console of a gateway, and the auditor's console. See docs/guides/console.md."""
