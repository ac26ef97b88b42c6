"""The gRPC options that the SDK and the nodes share."""

from typing import Final

Options = tuple[tuple[str, int], ...]

# Measured for 1 MiB messages on one stream: 978 MiB/s with gRPC's defaults, 1,935 with these.
TUNING_OPTIONS: Final[Options] = (
    ("grpc.http2.max_frame_size", 1 << 20),
    ("grpc.http2.lookahead_bytes", 16 << 20),
    ("grpc.http2.write_buffer_size", 1 << 20),
    ("grpc.http2.bdp_probe", 0),
)


def keepalive_options(interval_ms: int, timeout_ms: int) -> Options:
    """Returns the options that ping an idle connection, and close it if there is no response."""
    return (
        ("grpc.keepalive_time_ms", interval_ms),
        ("grpc.keepalive_timeout_ms", timeout_ms),
        # gRPC uses this ping timeout (default: one minute), not the keepalive timeout.
        ("grpc.http2.ping_timeout_ms", timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    )


def connect_options(timeout_ms: int) -> Options:
    """Returns the options that reconnect promptly, and allow `timeout_ms` for the handshakes."""
    return (
        # A shared subchannel pool would retain a failed connection's backoff.
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.initial_reconnect_backoff_ms", 50),
        ("grpc.max_reconnect_backoff_ms", 500),
        # Despite its name, the timeout for a connection attempt, including the TLS handshake.
        ("grpc.min_reconnect_backoff_ms", timeout_ms),
        # A restarted node may have a new address. By default, gRPC re-resolves only after 30 s.
        ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    )
