"""Node-to-node networking: transports, authentication and health probes."""
