"""The wire protocol: `.proto` files and generated code in `v1`, plus framing and TLS."""
