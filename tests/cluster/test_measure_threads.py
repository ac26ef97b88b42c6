"""The calculation of rates from processor times, and a short run of the tool."""

import subprocess
import sys
from types import SimpleNamespace

import pytest
from tests.cluster import measure_threads
from tests.cluster.measure_threads import Cost, wait_until_idle

from tallystick_loadtests.resource_usage import busiest_thread_s


def test_the_busiest_thread_is_the_one_that_has_used_the_most_in_between():
    assert busiest_thread_s({1: 9.0, 2: 5.0}, {1: 8.0, 2: 2.0, 3: 7.0}) == 3
    assert busiest_thread_s({1: 9.0, 4: 2.0}, {1: 8.0}) == 2


def test_a_limit_follows_from_the_busiest_thread_or_else_from_the_process():
    assert Cost("leader", 130e-6, 80e-6).row("p")[2:] == ("130", "80", "12,000", "6,200")
    assert Cost("writer", 30e-6).row("p")[2:] == ("30", "", "33,000", "17,000")


def test_the_wait_outlasts_background_work_but_not_an_idle_writers_rounds(monkeypatch):
    now_s = 0

    def sleep(seconds):
        nonlocal now_s
        now_s += seconds
        assert now_s < 100

    def used_s(_):
        """A whole core for 30 s, and then 0.09 s a second, as a real writer has used."""
        return min(now_s, 30) + 0.09 * max(0, now_s - 30)

    clock = SimpleNamespace(sleep=sleep, monotonic=lambda: now_s)
    monkeypatch.setattr(measure_threads, "time", clock)
    monkeypatch.setattr(measure_threads, "cpu_seconds", used_s)
    wait_until_idle(["writer"], idle_s=10)
    assert now_s == 40


@pytest.mark.cluster
@pytest.mark.extended
@pytest.mark.timeout(900)
def test_a_short_run_has_a_row_for_each_part_and_profile(tmp_path, repository_root):
    options = [tmp_path / "run", "--seconds=2", "--prefill=200", "--consumers=200", "--every=1"]
    command = [sys.executable, "-m", "tests.cluster.measure_threads", *options]
    done = subprocess.run(command, cwd=repository_root, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    parts = "leader", "writer", "follow --slim", "SDK process"
    assert [done.stdout.count(f"| {each} | ") for each in parts] == [3, 3, 3, 2]
