"""The gateway's HTTP server: connections, endpoints, and the forwarding of each call."""
