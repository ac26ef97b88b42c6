"""The write path's histograms match those of the Prometheus client library."""

from prometheus_client import CollectorRegistry, Histogram, generate_latest

from tallystick_node.metrics import BUCKETS_S, NodeMetrics


def test_a_phase_is_scraped_as_a_histogram() -> None:
    metrics, registry = NodeMetrics(), CollectorRegistry()
    name, text = "tallystick_sync_seconds", "Time to fsync one group of log entries"
    theirs = Histogram(name, text, buckets=BUCKETS_S, registry=registry)
    for took_s in (0.0, 0.00005, 0.000051, 0.001, 0.001, 10.0, 11.0):
        theirs.observe(took_s)
        metrics.write_path.sync.observe(took_s)

    def lines(of: CollectorRegistry) -> list[str]:
        found = generate_latest(of).decode().splitlines()
        return [line for line in found if name in line and "_created" not in line]

    assert lines(metrics.registry) == lines(registry)
