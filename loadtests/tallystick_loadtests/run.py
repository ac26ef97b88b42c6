"""One run: a new cluster, one timed part, and a look at the disk."""

from pathlib import Path

from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import Report, make_report
from tallystick_loadtests.session import Session, Settings


def run(settings: Settings, directory: Path, screen: Screen) -> Report:
    """Makes one run.

    Args:
        settings: What is measured.
        directory: Where the cluster is made; it stays.
        screen: Shows the progress.

    Raises:
        BenchError: The run could not be made, or does not count.
        ClusterError: The cluster could not be made or started.
    """
    with Session.open(directory, settings.nodes, settings.profile, screen) as session:
        machine = session.machine()
        step = session.step(settings.seconds, settings.transfers_per_s)
        session.stop()
        return make_report(settings, session, step, machine)


def better(report: Report, best: Report | None) -> bool:
    """Whether a run is the best so far: by rate, or by median latency where one waits alone."""
    if best is None:
        return True
    if report.profile == Profile.LONE:
        return report.latency_ms["p50"] < best.latency_ms["p50"]
    return report.transfers_per_s > best.transfers_per_s
