"""Binary formats of envelopes and blocks, and their validation."""
