"""Tests the campaign record, and that the docs list all targets."""

import re
from pathlib import Path

from tests.fuzz import record
from tests.fuzz.record import Run
from tests.fuzz.run import progress_of, rust_targets
from tests.fuzz.targets import PYTHON_TARGETS

PAGE = Path(__file__).with_name("README.md")
TARGETS = {*rust_targets(), *PYTHON_TARGETS}


def test_every_target_was_run() -> None:
    assert {run.target for run in record.read()} == TARGETS


def test_docs_list_every_fuzz_target() -> None:
    what = PAGE.read_text(encoding="utf-8").split("## What is fuzzed")[1].split("\n## ")[0]
    assert set(re.findall(r"^\| `(\w+)` \|", what, re.MULTILINE)) == TARGETS


def test_last_coverage_gain_is_parsed_from_fuzzer_log() -> None:
    log = """INFO: seed corpus: files: 3
#4\tINITED cov: 90 ft: 91 corp: 3/9b exec/s: 0 rss: 27Mb
#70\tNEW    cov: 104 ft: 260 corp: 4/12b lim: 4 exec/s: 0 rss: 27Mb
#512\tREDUCE cov: 104 ft: 260 corp: 4/11b lim: 4 exec/s: 0 rss: 27Mb
#900\tDONE   cov: 104 ft: 261 corp: 5/14b lim: 4 exec/s: 9 rss: 27Mb"""
    assert progress_of(log) == (104, 70)
    assert progress_of("") == (0, 0)


def test_quiet_seconds_accumulate_until_new_coverage() -> None:
    first, same, more = (Run("a", "rust", 60, 9, edges, 0, 50) for edges in (7, 7, 8))
    assert first.and_then(same).quiet_seconds == 110
    assert first.and_then(same).and_then(more).quiet_seconds == 50


def test_run_statistics_are_summed_per_target(tmp_path: Path) -> None:
    path = tmp_path / "runs.jsonl"
    assert record.read(path) == []
    for run in (Run("b", "rust", 60, 10, 7, 0), Run("a", "rust", 1, 1, 1, 0)):
        record.append(path, run)
    record.append(path, Run("b", "rust", 3_540, 5, 6, 1))
    assert record.total(record.read(path)) == {
        "a": Run("a", "rust", 1, 1, 1, 0),
        "b": Run("b", "rust", 3_600, 15, 7, 1, 3_540),
    }
    assert "| `b` | rust | 1.00 | 0.98 | 15 | 7 | 1 |" in record.table(record.read(path))
