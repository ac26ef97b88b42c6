"""Runs one benchmark from cluster startup to the report."""

from pathlib import Path

from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import Report, make_report
from tallystick_loadtests.session import Session, Settings


def run(settings: Settings, directory: Path, screen: Screen) -> Report:
    """Runs one benchmark on a new cluster in `directory`.

    Raises:
        BenchError: The run failed or is invalid.
        ClusterError: The cluster could not be created or started.
    """
    with Session.open(
        directory, settings.nodes, settings.profile, screen, rtt_ms=settings.rtt_ms
    ) as session:
        machine = session.machine()
        step = session.step(settings.seconds, settings.transfers_per_s)
        session.stop()
        return make_report(settings, session, step, machine)


def is_better(report: Report, best: Report | None) -> bool:
    """Returns whether `report` beats `best`: on median latency for the `lone` profile, and on
    throughput for the others.
    """
    if best is None:
        return True
    if report.profile == Profile.LONE:
        return report.latency_ms["p50"] < best.latency_ms["p50"]
    return report.transfers_per_s > best.transfers_per_s
