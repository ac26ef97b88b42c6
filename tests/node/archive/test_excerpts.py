"""Excerpts give the citations of a lost epoch."""

from types import SimpleNamespace

import pytest
from tests.node.archive_tools import days_of_log, write_archive

from tallystick_admin.backup.salvage.survey import Survey
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_node import limits
from tallystick_node.applying.cited_payments import read_first_cited_block
from tallystick_node.epochs import excerpts, table_file
from tallystick_node.epochs.lost_history import LostHistory
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.object_store.storage import DirectoryStorage


class Site:
    """An archive with small chunks, a clock, and the folders of nodes."""

    def __init__(self, folder):
        self.folder, self.now_s, self.log = folder, 0.0, days_of_log(3, 6)
        self.archive = self.storage("archive")
        self.write()
        self.ends = [each.next_sequence - 3 for each in self.epochs.summaries]

    def write(self):
        self.epochs = write_archive(self.log[0].genesis, self.log[1], self.archive)

    def storage(self, name):
        (self.folder / name).mkdir(exist_ok=True)
        return DirectoryStorage(self.folder / name)

    def node(self, name="node"):
        return excerpts.KeptExcerpts(
            self.storage(name).path, self.archive.read_range, lambda: self.now_s
        )

    def update(self, node, cited):
        node.update(self.epochs.summaries, cited, lambda: None)

    def has(self, sequence, name="node"):
        read = self.storage(name).read_range
        found = excerpts.read_citation(read, self.epochs.summaries, sequence)
        assert found in {None, read_first_cited_block(self.epochs, [sequence])[sequence].citation}
        return found is not None


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "EPOCH_CHUNK_BYTES", 200)
    monkeypatch.setattr("os.fsync", lambda _: None)
    return Site(tmp_path)


def test_one_lost_epoch_does_not_prevent_other_excerpts(site):
    (site.archive.path / site.epochs.path(1)[0]).unlink()
    with pytest.raises(DamagedFileError):
        site.update(site.node(), site.ends)
    assert site.has(site.ends[1])


def test_excerpts_survive_a_rebuild_with_another_compressor(site, monkeypatch):
    node, cited = site.node(), [site.ends[0], 1]
    site.update(node, cited[:1])
    size = site.epochs.file(1).size_bytes
    monkeypatch.setattr(table_file, "LEVEL", 0)
    site.write()
    assert site.epochs.file(1).size_bytes > size
    site.update(node, cited)
    assert all(map(site.has, cited))


@pytest.mark.parametrize("copies", [("good", "bad"), ("bad", "good")])
@pytest.mark.parametrize("repaired", ["new", "bad"])
def test_a_repair_takes_intact_excerpts(site, copies, repaired):
    for name in copies:
        site.update(site.node(name), [1])
    for file in site.folder.glob("bad/epochs/*"):
        file.write_bytes(file.read_bytes()[:-1] + b"?")
    assert not site.has(1, "bad")
    scratch = site.storage("scratch").path
    files = SurvivingFiles(site.storage(repaired), [*map(site.storage, copies)], scratch)
    lost = LostHistory(frozenset({1}))
    Survey.declare_losses(SimpleNamespace(files=files, lost=lost, declared=lost))
    files.commit()
    assert site.has(1, repaired)


def test_only_cited_excerpts_last_even_across_a_restart(site):
    node = site.node()
    for sequence in site.ends:
        node.read(site.epochs.summaries, [sequence])
    site.update(node, [])  # the blocks are still on their way
    assert all(map(site.has, site.ends))
    node = site.node()
    site.now_s += 300
    site.update(node, site.ends[1:])
    assert [*map(site.has, site.ends)] == [False, True]


def test_excerpts_that_had_no_room_are_copied_later(site, monkeypatch):
    node = site.node()
    with monkeypatch.context() as patch:
        patch.setattr(excerpts, "EXCERPT_DISK_SHARE", 0)
        with pytest.raises(OSError, match="no room"):
            site.update(node, site.ends)
    site.update(node, site.ends)
    assert all(map(site.has, site.ends))


def test_a_step_of_deletion_has_room_for_its_excerpts_beyond_the_cap(site, monkeypatch):
    monkeypatch.setattr(excerpts, "EXCERPT_DISK_SHARE", 0)
    node, summaries = site.node(), site.epochs.summaries
    node.keep_before_deletion(summaries, 1, site.ends[:1], 10**6, lambda: None)
    node.keep_before_deletion(summaries, 2, site.ends[1:], 1, lambda: None)
    assert [*map(site.has, site.ends)] == [True, False]


def test_a_step_that_is_tried_again_gets_no_further_room(site, monkeypatch):
    monkeypatch.setattr(excerpts, "EXCERPT_DISK_SHARE", 0)
    node = site.node()
    for _ in range(20):
        node.keep_before_deletion(site.epochs.summaries, 1, site.ends, 1, lambda: None)
    assert len([*site.folder.glob("node/epochs/*.excerpt")]) == 1


def test_excerpts_never_take_the_last_of_the_margin(site, monkeypatch):
    monkeypatch.setattr(excerpts, "missing_bytes", lambda *_: 1)
    site.node().keep_before_deletion(site.epochs.summaries, 1, site.ends, 10**9, lambda: None)
    assert not [*site.folder.glob("node/epochs/*.excerpt")]
