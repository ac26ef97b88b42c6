"""Measures latency at a range of rates, up to and beyond the maximum throughput.

A closed loop first sets the scale. The resulting curve of latency against rate, measured from
each message's scheduled time, is the basis for capacity planning.
"""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from tallystick_cluster.latencies import quantiles
from tallystick_loadtests.hardware_probes import Machine, git_commit
from tallystick_loadtests.plot import plot_sweep
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import require_valid
from tallystick_loadtests.resource_usage import growth
from tallystick_loadtests.session import RawMeasurement, Session, Settings

# Offered rates, as fractions of the closed-loop throughput. An open loop has more messages in
# flight, and so larger batches, with which it can exceed that throughput.
SHARES: Final = (0.1, 0.25, 0.5, 0.75, 1.0, 1.2, 1.4, 1.6, 1.8, 2.1, 2.5, 3.0, 4.0)
# Missed rates in a row that end a sweep. A single miss can be due to a pause.
_MISSES: Final = 2


@dataclass(frozen=True, slots=True)
class RateMeasurement:
    """The throughput, latency and per-process CPU time at one offered rate of transfers.

    `offered_per_s` is None for the closed loop, and `reached` if it was sustained. Latency is per
    message, from the scheduled send time.
    """

    offered_per_s: float | None
    transfers_per_s: float
    latency_ms: dict[str, float]
    reached: bool
    cpu_s: dict[str, float]


@dataclass(frozen=True, slots=True)
class Sweep:
    """The results of runs at increasing rates. The rates are derived from the maximum throughput,
    which the closed-loop run `closed` measures.

    `seconds` is per step. `lost` counts acknowledged envelopes not found on disk.
    """

    profile: str
    nodes: int
    seconds: float
    closed: RateMeasurement
    points: tuple[RateMeasurement, ...]
    lost: int
    machine: Machine
    git_commit: str


def sweep(settings: Settings, directory: Path, screen: Screen) -> Sweep:
    """Measures the closed-loop throughput, then the latency at rising rates, up to saturation.

    Raises:
        BenchError: The sweep failed or is invalid.
        ClusterError: The cluster could not be created or started.
    """
    with Session.open(
        directory, settings.nodes, settings.profile, screen, rtt_ms=settings.rtt_ms
    ) as session:
        machine = session.machine()
        closed = _point(session.step(settings.seconds), None)
        screen.print_line(f"closed loop: {closed.transfers_per_s:,.0f} transfers/s")
        points = []
        for share in SHARES:
            offered_per_s = round(share * closed.transfers_per_s)
            point = _point(session.step(settings.seconds, offered_per_s), offered_per_s)
            screen.print_line(
                f"offered {offered_per_s:,}: {point.transfers_per_s:,.0f} transfers/s, "
                f"p50 {point.latency_ms['p50']} ms, p99 {point.latency_ms['p99']} ms"
            )
            points.append(point)
            if share >= 1 and not any(each.reached for each in points[-_MISSES:]):
                break
        session.stop()
        return Sweep(
            str(settings.profile),
            settings.nodes,
            settings.seconds,
            closed,
            tuple(points),
            session.count_lost(),
            machine,
            git_commit(),
        )


def _point(step: RawMeasurement, offered_per_s: float | None) -> RateMeasurement:
    require_valid(step.outcome)
    return RateMeasurement(
        offered_per_s,
        round(step.outcome.ok_records / step.outcome.elapsed_s, 1),
        quantiles(step.outcome.latencies_ms),
        step.arrears is None or step.arrears.reached,
        growth(step.after.cpu_s, step.before.cpu_s),
    )


def write_sweep(found: Sweep, directory: Path) -> list[Path]:
    """Writes a sweep as JSON and as a plot in PNG and SVG, and returns the paths."""
    directory.mkdir(parents=True, exist_ok=True)
    data = directory / f"sweep-{found.profile}.json"
    data.write_text(json.dumps(asdict(found), indent=1) + "\n")
    pictures = [data.with_suffix(".png"), data.with_suffix(".svg")]
    for picture in pictures:
        plot_sweep(json.loads(data.read_text()), picture)
    return [data, *pictures]
