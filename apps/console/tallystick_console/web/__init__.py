"""What both consoles share: routing, login, security headers, templates and translations."""
