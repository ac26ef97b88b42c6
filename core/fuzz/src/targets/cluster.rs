//! Fuzzes a cluster of Raft cores under an adversarial schedule.
//!
//! Input: three or five voters, plus a learner; then a program with two bytes per step. Steps tick
//! clocks, deliver a frame (late, twice or never), complete writes, kill a node and lose its
//! pending writes, restart it, cut links, propose, read, and transfer leadership. Every frame goes
//! through the wire format. A disk completes writes immediately unless it was made slow, so short
//! programs get far.
//!
//! Properties: one leader per term, and one vote per node and term; every node commits the same
//! entries in order, each already on a majority of disks; a read sees everything committed before
//! it was requested; no honest frame is rejected; and after healing, the next proposal commits
//! everywhere.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message};
use raft::StateRole;
use tallystick_core::raft::engine::{RaftEngine, Ready};
use tallystick_core::raft::frame::{decode, encode_into, encoded_len};
use tallystick_core::raft::setup::Setup;

use crate::source::Source;

const MAX_STEPS: usize = 400;
/// Five voters and a learner.
const MOST_MEMBERS: usize = 6;
const ELECTION_TICK: usize = 10;
/// Maximum rounds of frame delivery and writes before the cluster counts as stuck.
const MAX_ROUNDS: usize = 200;

/// The state that survives a crash.
#[derive(Default)]
struct Disk {
    term: u64,
    vote: u64,
    commit: u64,
    log: Vec<Entry>,
    applied: u64,
}

#[derive(Default)]
struct Node {
    engine: Option<RaftEngine>,
    disk: Disk,
    is_slow: bool,
    /// Pending disk writes.
    writes: VecDeque<Ready>,
    handed_out: u64,
    runs: u64,
    /// Reads in flight, with the number of entries committed when each was requested.
    reads: BTreeMap<u64, u64>,
}

struct Frame {
    from: usize,
    to: usize,
    bytes: Bytes,
}

struct Cluster {
    /// The last one is a learner.
    nodes: Vec<Node>,
    frames: VecDeque<Frame>,
    is_cut: [[bool; MOST_MEMBERS]; MOST_MEMBERS],
    /// All committed entries, as (term, payload).
    history: Vec<(u64, Bytes)>,
    leaders: BTreeMap<u64, usize>,
    votes: BTreeMap<(usize, u64), u64>,
    made: u64,
}

pub fn run(data: &[u8]) {
    let mut source = Source::new(data);
    let mut cluster = Cluster::new(3 + 2 * usize::from(source.u8() % 2));
    for _ in 0..MAX_STEPS {
        if source.is_empty() {
            break;
        }
        let [what, choice] = source.array();
        cluster.step(what, choice);
    }
    cluster.heal();
}

impl Disk {
    fn term_runs(&self) -> Vec<(u64, u64)> {
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for entry in &self.log {
            if runs.last().is_none_or(|run| run.1 != entry.term) {
                runs.push((entry.index, entry.term));
            }
        }
        runs
    }

    /// Writes one batch atomically.
    fn write(&mut self, ready: &Ready) {
        if let Some(first) = ready.truncate_from {
            assert!(first > self.commit, "a committed entry is deleted");
            self.log.truncate(first as usize - 1);
        }
        if let Some(state) = &ready.hard_state {
            assert!(state.term >= self.term && state.commit >= self.commit);
            let is_kept = state.term > self.term || self.vote == 0 || self.vote == state.vote;
            assert!(is_kept, "a vote is changed");
            (self.term, self.vote, self.commit) = (state.term, state.vote, state.commit);
        }
        for entry in &ready.entries {
            assert_eq!(entry.index, self.log.len() as u64 + 1, "a hole in the log");
            self.log.push(entry.clone());
        }
    }

    fn has(&self, index: usize, entry: &(u64, Bytes)) -> bool {
        let there = self.log.get(index);
        there.is_some_and(|there| (there.term, &there.data) == (entry.0, &entry.1))
    }
}

impl Cluster {
    fn new(voters: usize) -> Self {
        let mut cluster = Self {
            nodes: (0..=voters).map(|_| Node::default()).collect(),
            frames: VecDeque::new(),
            is_cut: [[false; MOST_MEMBERS]; MOST_MEMBERS],
            history: Vec::new(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            made: 0,
        };
        cluster.members().for_each(|who| cluster.start(who));
        cluster
    }

    fn members(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    fn voters(&self) -> usize {
        self.nodes.len() - 1
    }

    fn step(&mut self, what: u8, choice: u8) {
        let count = self.nodes.len();
        let (who, more) = (usize::from(choice) % count, usize::from(choice) / count);
        match what % 16 {
            0 => (0..=more % 24).for_each(|_| self.tick(who)),
            1 | 2 => self.deliver(usize::from(choice), what % 16 == 2),
            3 => {
                let count = self.frames.len().max(1);
                self.frames.remove(usize::from(choice) % count);
            }
            4 => self.flush(who, 1 + more % 4),
            5 => self.crash(who),
            6 => self.start(who),
            7 => self.propose(who),
            8 => self.save(who),
            9 => {
                let other = more % count;
                self.is_cut[who][other] ^= true;
            }
            10 => self.with(who, RaftEngine::campaign),
            11 => self.settle(more % 8),
            12 => self.read(who),
            13 => self.with(who, |engine| {
                let _ = engine.transfer_leader((more % count) as u64 + 1);
            }),
            14 if more % 2 == 0 => self.with(who, RaftEngine::step_down),
            14 => self.with(who, |engine| engine.report_unreachable((more % 8) as u64)),
            _ => self.nodes[who].is_slow ^= true,
        }
    }

    /// Calls `act` on a node if it is running, then processes the resulting work.
    fn with(&mut self, who: usize, act: impl FnOnce(&mut RaftEngine)) {
        if let Some(engine) = &mut self.nodes[who].engine {
            act(engine);
            self.work(who);
        }
    }

    fn tick(&mut self, who: usize) {
        self.with(who, RaftEngine::tick);
    }

    fn start(&mut self, who: usize) {
        let voters = self.voters() as u64;
        let node = &mut self.nodes[who];
        if node.engine.is_some() {
            return;
        }
        node.runs += 1;
        let disk = &node.disk;
        let engine = RaftEngine::new(Setup {
            id: who as u64 + 1,
            voters: (1..=voters).collect(),
            learners: vec![voters + 1],
            term: disk.term,
            vote: disk.vote,
            commit: disk.commit,
            applied: disk.applied,
            term_runs: disk.term_runs(),
            last_index: disk.log.len() as u64,
            tail: disk.log[disk.applied as usize..].to_vec(),
            election_tick: ELECTION_TICK,
            heartbeat_tick: 2,
            max_inflight_msgs: 3,
            max_size_per_msg: 24,
            max_uncommitted_bytes: 1 << 20,
            cache_bytes: 0,
            seed: 7,
            nonce: node.runs,
        });
        node.engine = Some(engine.expect("a disk that was written in order"));
        node.handed_out = disk.applied;
        self.work(who);
    }

    /// Crashes a node, losing its pending writes.
    fn crash(&mut self, who: usize) {
        let node = &mut self.nodes[who];
        node.engine = None;
        node.writes.clear();
        node.reads.clear();
    }

    fn propose(&mut self, who: usize) {
        self.made += 1;
        let payload = Bytes::copy_from_slice(&self.made.to_le_bytes());
        self.with(who, |engine| {
            // Only a leader accepts it.
            let _ = engine.propose(payload);
        });
    }

    fn read(&mut self, who: usize) {
        self.made += 1;
        let (context, committed) = (self.made, self.history.len() as u64);
        let node = &mut self.nodes[who];
        let engine = node.engine.as_mut();
        if engine.is_some_and(|engine| engine.read_index(&context.to_le_bytes()).is_ok()) {
            node.reads.insert(context, committed);
        }
        self.work(who);
    }

    /// Persists the applied index, as a snapshot does, and frees memory.
    fn save(&mut self, who: usize) {
        let node = &mut self.nodes[who];
        if let Some(engine) = &mut node.engine {
            // Applied entries are committed, but may not be on this disk yet.
            node.disk.applied = node.handed_out.min(node.disk.log.len() as u64);
            engine.trim(node.disk.applied);
        }
    }

    fn deliver(&mut self, which: usize, is_kept: bool) {
        let at = which % self.frames.len().max(1);
        let Some(frame) = self.frames.remove(at) else {
            return;
        };
        let (from, to, bytes) = (frame.from, frame.to, frame.bytes.clone());
        if is_kept {
            self.frames.push_back(frame);
        }
        if self.is_cut[from][to] {
            return;
        }
        self.with(to, |engine| {
            let message = decode(&bytes).expect("what a node sends, its peer takes");
            let stepped = engine.step(from as u64 + 1, message);
            stepped.expect("an honest frame is not refused");
        });
    }

    /// Delivers all frames and completes all writes, then repeats `rounds` times.
    fn settle(&mut self, rounds: usize) {
        for _ in 0..=rounds {
            for _ in 0..self.frames.len() {
                self.deliver(0, false);
            }
            self.members().for_each(|who| self.flush(who, usize::MAX));
        }
    }

    fn flush(&mut self, who: usize, count: usize) {
        let node = &mut self.nodes[who];
        let count = count.min(node.writes.len());
        let done: Vec<Ready> = node.writes.drain(..count).collect();
        let (Some(last), Some(engine)) = (done.last(), &mut node.engine) else {
            return;
        };
        done.iter().for_each(|ready| node.disk.write(ready));
        engine
            .on_persist(last.number)
            .expect("a number that was handed out");
        for ready in &done {
            self.send(who, &ready.messages_after_persist);
        }
        self.work(who);
    }

    fn send(&mut self, from: usize, messages: &[Message]) {
        for message in messages {
            let mut bytes = vec![0; encoded_len(message)];
            encode_into(message, &mut bytes);
            let to = message.to as usize - 1;
            let bytes = bytes.into();
            self.frames.push_back(Frame { from, to, bytes });
        }
    }

    /// Processes all pending work of a core.
    fn work(&mut self, who: usize) {
        self.feed(who);
        while let Some(ready) = self.nodes[who].engine.as_mut().and_then(RaftEngine::ready) {
            self.send(who, &ready.messages_now);
            for entry in &ready.committed {
                self.commit(who, entry);
            }
            let node = &mut self.nodes[who];
            if let Some(engine) = &mut node.engine {
                let advanced = engine.advance_apply(node.handed_out);
                advanced.expect("it was handed out");
            }
            for (index, context) in &ready.read_states {
                let context = u64::from_le_bytes(context[..].try_into().expect("our context"));
                // A duplicated frame produces a duplicate response.
                let committed = node.reads.get(&context).expect("it was asked here");
                assert!(index >= committed, "a read of the past");
            }
            node.writes.push_back(ready);
            if !node.is_slow {
                self.flush(who, usize::MAX);
            }
            self.feed(who);
        }
        self.check(who);
    }

    /// Loads entries that are no longer in memory, for lagging followers.
    fn feed(&mut self, who: usize) {
        let node = &mut self.nodes[who];
        let Some(engine) = &mut node.engine else {
            return;
        };
        for (want, _) in engine.take_wants() {
            let end = (want.high as usize - 1).min(node.disk.log.len());
            let found = node.disk.log.get(want.low as usize - 1..end);
            let answered = engine.fetched(want.low, found.unwrap_or_default().to_vec());
            answered.expect("the log's own entries");
        }
    }

    fn commit(&mut self, who: usize, entry: &Entry) {
        let node = &mut self.nodes[who];
        assert_eq!(entry.index, node.handed_out + 1, "committed out of order");
        node.handed_out = entry.index;
        let (at, found) = (entry.index as usize - 1, (entry.term, entry.data.clone()));
        if let Some(known) = self.history.get(at) {
            assert_eq!(known, &found, "two histories");
            return;
        }
        let copies = self.nodes[..self.voters()].iter();
        let copies = copies.filter(|node| node.disk.has(at, &found)).count();
        assert!(
            copies * 2 > self.voters(),
            "committed, but not on a majority of disks"
        );
        self.history.push(found);
    }

    fn check(&mut self, who: usize) {
        let node = &self.nodes[who];
        let Some(engine) = &node.engine else {
            return;
        };
        let raft = engine.raft();
        if raft.state == StateRole::Leader {
            let leader = *self.leaders.entry(raft.term).or_insert(who);
            assert_eq!(leader, who, "two leaders of term {}", raft.term);
        }
        if node.disk.vote != 0 {
            let place = (who, node.disk.term);
            let vote = *self.votes.entry(place).or_insert(node.disk.vote);
            assert_eq!(vote, node.disk.vote, "two votes in a term");
        }
        let log = &raft.raft_log;
        if log.persisted > 0 {
            let durable = node.disk.log.get(log.persisted as usize - 1);
            let durable = durable.map(|entry| entry.term);
            assert_eq!(
                durable,
                engine.term_at(log.persisted),
                "claims more than is on disk"
            );
        }
    }

    /// Restores all nodes, links and disks, and checks that a new proposal commits everywhere.
    fn heal(&mut self) {
        self.is_cut = [[false; MOST_MEMBERS]; MOST_MEMBERS];
        for who in self.members() {
            self.nodes[who].is_slow = false;
            self.start(who);
            self.flush(who, usize::MAX);
        }
        self.made += 1;
        let payload = Bytes::copy_from_slice(&self.made.to_le_bytes());
        for _ in 0..MAX_ROUNDS {
            self.members().for_each(|who| self.tick(who));
            self.settle(1);
            if self.history.last().is_some_and(|last| last.1 == payload) {
                let length = self.history.len() as u64;
                if self.nodes.iter().all(|node| node.handed_out == length) {
                    return;
                }
                continue;
            }
            let leads = |node: &Node| node.engine.as_ref().is_some_and(RaftEngine::is_leader);
            if let Some(leader) = self.nodes.iter().position(leads) {
                self.with(leader, |engine| {
                    let _ = engine.propose(payload.clone());
                });
            }
        }
        panic!("healed, but nothing is committed");
    }
}
