"""The gateway's HTTP server: connections, endpoints, and the relay of each call."""
