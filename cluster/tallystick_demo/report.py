"""Prints the failover demo's final report."""

from typing import Final

from tallystick_demo.console import Screen, plain_table
from tallystick_demo.log_checks import usd
from tallystick_demo.report_statistics import DemoStatistics

LARGEST_SHOWN: Final = 5


class Reporter(Screen):
    """A `Screen` that can also print the failover demo's final report."""

    def figures(self, figures: DemoStatistics) -> None:
        """Prints the balances, statistics, check results and summary."""
        self._print_balances(figures)
        self._print_statistics(figures)
        self.line()
        for proof in figures.proofs:
            self.verdict(proof.text, ok=proof.ok)
        tokens = figures.input_tokens + figures.output_tokens
        verdict = "all checks passed" if figures.holds else "SOME CHECKS FAILED"
        summary = (
            f"{figures.settled:,} of {figures.requests:,} requests settled, {tokens:,} tokens for "
            f"{usd(figures.money_nano)} USD, {figures.requests_per_s:,.0f} requests/s; {verdict}"
        )
        self.summary(summary)

    def _print_balances(self, figures: DemoStatistics) -> None:
        table = plain_table("provider", "requests", "tokens", "earned, USD")
        for provider in figures.providers:
            table.add_row(
                provider.name,
                f"{provider.requests:,}",
                f"{provider.tokens:,}",
                usd(provider.money_nano_usd),
            )
        self.table(table)
        table = plain_table("consumer", "settled", "refused", "deposit, USD", "left, USD")
        largest, others = figures.consumers[:LARGEST_SHOWN], figures.consumers[LARGEST_SHOWN:]
        for consumer in (*largest, *(each for each in others if each.refused)):
            table.add_row(
                consumer.name,
                f"{consumer.settled:,}",
                f"{consumer.refused:,}",
                usd(consumer.deposit_nano_usd),
                usd(consumer.left_nano_usd),
            )
        rest = [each for each in others if not each.refused]
        table.add_row(
            f"{len(rest)} others",
            f"{sum(each.settled for each in rest):,}",
            "0",
            usd(sum(each.deposit_nano_usd for each in rest)),
            usd(sum(each.left_nano_usd for each in rest)),
        )
        self.table(table)

    def _print_statistics(self, figures: DemoStatistics) -> None:
        refused = ", ".join(f"{code} {count:,}" for code, count in figures.refusals.items())
        latency = figures.latency_ms
        outage = figures.outage
        self.line()
        facts = {
            "tokens settled": f"{figures.input_tokens:,} in, {figures.output_tokens:,} out",
            "money settled": f"{usd(figures.money_nano)} USD",
            "speed": f"{figures.requests_per_s:,.0f} requests/s over {figures.seconds:.1f} s, "
            "the outage included",
            "envelope latency": f"p50 {latency['p50']:,.1f} ms, p99 {latency['p99']:,.1f} ms, "
            f"longest {latency['max']:,.0f} ms (the outage)",
            "holds rejected": refused or "none",
            "leader killed": (
                f"node {outage.node}; no responses for {outage.silent_s:.2f} s, then "
                f"node {outage.successor} took over; caught up {outage.back_s:.2f} s "
                "after its restart"
            ),
            "sent twice": f"{outage.repeated_answers:,} envelopes, same result each time",
        }
        for label, value in facts.items():
            self._console.print(f"{label:<17} {value}", soft_wrap=True)
