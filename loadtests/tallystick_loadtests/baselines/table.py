"""Prints the comparison with baseline systems as a Markdown table."""

from dataclasses import astuple

from rich import box
from rich.console import Console
from rich.table import Table

from tallystick_loadtests.baselines.baseline_interface import RunStatistics
from tallystick_loadtests.baselines.comparison import Comparisons
from tallystick_loadtests.hardware_probes import processor
from tallystick_loadtests.profiles import operation_of


def print_comparisons(found: Comparisons, console: Console) -> None:
    table = Table("profile", "system", box=box.MARKDOWN)
    operations = " or ".join(
        dict.fromkeys(operation_of(x.profile) + "s" for x in found.comparisons)
    )
    for name in (f"{operations}/s", "p50 ms", "p99 ms"):
        table.add_column(name, justify="right")
    for each in found.comparisons:
        figures = each.medians
        table.add_row(each.profile, f"Tallystick, {found.nodes} nodes", *_cells(figures["ledger"]))
        table.add_row("", each.beside, *_cells(figures["peer"]))
        table.add_row("", "ratio", *(f"{value:.2f}" for value in astuple(figures["ratio"])))
    console.print(table)
    machine = found.machine
    console.print(
        f"Medians of {len(found.comparisons[0].pairs)} alternating runs of {found.seconds:g} s "
        f"each. {processor()}: one thread verifies {machine.verify_per_s:,.0f} signatures/s, the "
        f"disk syncs {machine.fdatasync_per_s:,.0f} times/s.",
        highlight=False,
    )
    if rtt_ms := found.comparisons[0].pairs[0].ledger.rtt_ms:
        console.print(f"The round trip between nodes is {rtt_ms} ms.", highlight=False)
    for each in found.comparisons:
        if each.leader_cpu_us is not None:
            console.print(
                f"{each.profile}: a {operation_of(each.profile)} takes {each.leader_cpu_us:,.1f} "
                "µs of the leader's processor time.",
                highlight=False,
            )
        if each.per_verification is not None:
            console.print(
                f"{each.profile} compared with {each.beside}: {each.per_verification} transfers "
                "in the time that one signature verification takes.",
                highlight=False,
            )


def _cells(figures: RunStatistics) -> tuple[str, ...]:
    return (f"{figures.transfers_per_s:,.0f}", f"{figures.p50_ms:.2f}", f"{figures.p99_ms:.2f}")
