//! Applies a block in full or rejects it in full (semantics.md section 1).

use super::cited_payment::Citations;
use super::effect::Effects;
use super::envelope::{Placed, Results, Run, Verdict};
use super::kernel::Kernel;
use super::log_leaf::{leaf_bytes, LeafFields};
use super::voucher_batch::CheckedVouchers;
use crate::format::limits::{HEADER_BYTES, LEAF_BYTES, MAX_SWEPT, RESULT_BYTES};
use crate::format::records::Name;
use crate::format::rows::ChangeOverRow;
use crate::format::{
    approval_bytes, check_record_structure, kind, object_id, read_upgrade, u16_at, BlockEnvelope,
    BlockView, Code, EnvelopeView, Hash32, Head, Heads, Id16, RecordView, Records, Rules, FOURTH,
    THIRD, ZERO_ID,
};
use crate::kernel::rows::{broken, Slot};
use crate::tree::{self, Subtree};
use crate::verify::InForce;

/// The reason why a block was rejected. The state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BlockError(pub String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnvelopeOutcome {
    pub first_sequence: u64,
    pub timestamp_ns: u64,
    pub record_count: u32,
    /// `Ok` if the envelope was executed, else the reason why it was skipped.
    pub code: Code,
    /// For a duplicate or ID conflict, the original envelope's first sequence number. Otherwise 0.
    pub original_sequence: u64,
    /// Byte offset of the envelope in the block.
    pub offset: u32,
    /// The signer's principal, or the zero ID if the key is unknown.
    pub principal: Id16,
    pub envelope_id: Id16,
    /// Whether the envelope's ID now counts as used, so that it cannot be used again.
    pub consumed: bool,
    pub effect_count: u32,
    /// Hash of the envelope's leaf in the log's Merkle tree.
    pub leaf_hash: Hash32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub first_sequence: u64,
    pub timestamp_ns: u64,
    pub record_count: u32,
    /// Index of the block's first leaf in the log's Merkle tree.
    pub first_leaf: u64,
    /// The Merkle subtrees that the block completed.
    pub subtrees: Vec<Subtree>,
    /// The 16-byte result of each record.
    pub results: Vec<u8>,
    /// The block's effects, 128 bytes each.
    pub effects: Vec<u8>,
    pub envelopes: Vec<EnvelopeOutcome>,
    /// The names that the block registered, including their texts.
    pub names: Vec<u8>,
    /// Whether every result is all zeros (plain success) and there are no effects.
    pub plain: bool,
    /// Whether the block changed the nodes, the membership or the TLS authorities.
    pub has_new_nodes: bool,
}

struct Given<'a> {
    vouchers: &'a CheckedVouchers,
    citations: &'a Citations,
}

/// Returns the SHA-256 hash of each envelope header, computed as one batch.
fn header_digests(block: BlockView<'_>) -> Vec<Hash32> {
    let headers = block.envelopes().map(|each| *each.view.header().bytes());
    tree::unprefixed_hashes(headers.collect::<Vec<_>>().as_flattened(), HEADER_BYTES)
}

impl Kernel {
    /// Applies a validated block that has no corrections (such as refunds) of earlier payments.
    ///
    /// # Errors
    /// [`BlockError`] if the header, structure, sequence number or timestamp is invalid. The state
    /// is then unchanged.
    ///
    /// # Panics
    /// If an invariant of semantics.md section 4 is violated, or the block cites earlier records.
    /// The state is then unusable.
    pub fn apply(&mut self, block: &[u8]) -> Result<Applied, BlockError> {
        self.apply_citing(block, &[])
    }

    /// Verifies a block's vouchers and applies the block. `citations` describes the earlier
    /// payments that it corrects.
    ///
    /// `citations` describes the earlier payments that the block cites (see `cited_payment.rs`).
    ///
    /// # Errors
    /// As for `apply`.
    ///
    /// # Panics
    /// If an invariant is violated, or the citations do not match the block.
    pub fn apply_citing(&mut self, block: &[u8], citations: &[u8]) -> Result<Applied, BlockError> {
        let vouchers = self.collect_vouchers(block).verify(1);
        self.apply_checked(block, &vouchers, citations)
    }

    /// Applies a block whose vouchers have already been verified.
    ///
    /// Vouchers missing from `vouchers` are verified here, so the result does not depend on it.
    ///
    /// # Errors
    /// As for `apply`.
    ///
    /// # Panics
    /// As for `apply_citing`.
    pub fn apply_checked(
        &mut self,
        block: &[u8],
        vouchers: &CheckedVouchers,
        citations: &[u8],
    ) -> Result<Applied, BlockError> {
        let view = self.check(block)?;
        let given = Given {
            vouchers,
            citations: &Citations::of(&self.state, view, citations),
        };
        let header = view.header();
        let (timestamp_ns, first_sequence) = (header.timestamp_ns(), header.first_sequence());
        if header.rules_version() != self.state.rules.version {
            self.change_over(view);
        }
        self.state.has_new_nodes = false;
        if self.state.rules.nodes_change && self.state.nodes.is_empty() {
            self.state.init_node_table(&self.genesis);
        }
        self.state.prune(&self.genesis, timestamp_ns);
        self.state.gather.begin_block(first_sequence);

        let mut results = vec![0; header.record_count() as usize * RESULT_BYTES];
        let mut effects = Effects::default();
        let mut envelopes = Vec::with_capacity(header.envelope_count() as usize);
        let mut sweep_budget = MAX_SWEPT;
        self.state.netted.clear();
        self.state.key_searches.clear();
        self.state.block_record_count = header.record_count();
        let mut plain = true;
        let names_before = self.state.names.len();
        let mut leaves = Vec::with_capacity(envelopes.capacity() * LEAF_BYTES);
        for (envelope, digest) in view.envelopes().zip(header_digests(view)) {
            let (outcome, leaf) = self.envelope(
                view,
                (&envelope, digest),
                &mut results,
                (&mut effects, &given),
                &mut sweep_budget,
                &mut plain,
            );
            envelopes.push(outcome);
            leaves.extend_from_slice(&leaf);
        }
        let first_leaf = self.frontier.size();
        let subtrees = self.grow_tree(&leaves, &mut envelopes);
        // Header validation has ruled out overflow.
        self.state.next_sequence = first_sequence + u64::from(header.record_count());
        self.state.min_next_timestamp_ns = timestamp_ns + u64::from(header.record_count());
        let has_names = self.state.names.len() != names_before;
        let names = has_names.then(|| self.names_of(view, &envelopes, &results));
        Ok(Applied {
            names: names.unwrap_or_default(),
            first_sequence,
            timestamp_ns,
            record_count: header.record_count(),
            first_leaf,
            subtrees,
            results,
            plain: plain && effects.count() == 0,
            has_new_nodes: self.state.has_new_nodes,
            effects: effects.into_bytes(),
            envelopes,
        })
    }

    /// Switches to the rules version in the block's header, effective from the block's first
    /// record.
    ///
    /// Only version 3 can be in the headers before a quorum of the current operators has approved
    /// it. Until then, version 2 stays in force.
    fn change_over(&mut self, block: BlockView<'_>) {
        let header = block.header();
        let (version, first_sequence) = (header.rules_version(), header.first_sequence());
        let state = &mut self.state;
        if version != state.log_version {
            state.log_version = version;
            state.changed_over_at = first_sequence;
        }
        let Some(rules) = Rules::of(version) else {
            broken("accepted a block with an unsupported rules version")
        };
        if version != THIRD {
            state.rules = rules;
        } else if let Some(since) = self.agreed_at(block) {
            self.state.rules = rules;
            self.state.third_version = Some(ChangeOverRow {
                since,
                since_ns: header.timestamp_ns(),
            });
        }
    }

    /// Returns the sequence number of an UPGRADE that the current operators approve.
    fn agreed_at(&self, block: BlockView<'_>) -> Option<u64> {
        let mut envelopes = block.envelopes();
        let found = envelopes.find(|envelope| self.approves_upgrade(envelope.view))?;
        Some(block.header().first_sequence() + u64::from(found.first_record))
    }

    /// Returns whether an envelope starts with an UPGRADE to the version after the one in force,
    /// approved by a quorum of the current operators.
    pub fn approves_upgrade(&self, envelope: EnvelopeView<'_>) -> bool {
        let first = Heads::new(envelope).next();
        let upgrade = first.and_then(|(_, head, conts)| read_upgrade(head, conts).ok());
        upgrade.is_some_and(|(version, approvals)| {
            let message = approval_bytes(&self.genesis.ledger_id, version);
            version == self.state.rules.version + 1
                && self.state.agreeing(&approvals, &message) >= self.state.quorum_of(&self.genesis)
        })
    }

    fn check<'a>(&self, block: &'a [u8]) -> Result<BlockView<'a>, BlockError> {
        let refuse = |why: String| Err(BlockError(why));
        let view = BlockView::parse(block).map_err(|refusal| BlockError(refusal.to_string()))?;
        let header = view.header();
        let (sequence, timestamp) = (header.first_sequence(), header.timestamp_ns());
        if sequence != self.state.next_sequence {
            let due = self.state.next_sequence;
            return refuse(format!(
                "block starts at sequence number {sequence}, expected {due}"
            ));
        }
        if timestamp < self.state.min_next_timestamp_ns {
            let due = self.state.min_next_timestamp_ns;
            return refuse(format!(
                "block timestamp {timestamp} is before the minimum of {due}"
            ));
        }
        let in_force = InForce {
            version: self.state.log_version,
            operators: &self.genesis.operators,
            quorum: self.genesis.operator_quorum,
        };
        let (new, old) = (header.rules_version(), in_force.version);
        let is_approved = |first: BlockEnvelope<'_>| self.approves_upgrade(first.view);
        let is_allowed = in_force.allow(view, &self.genesis.ledger_id)
            && (new == old || new < FOURTH || view.envelopes().next().is_some_and(is_approved));
        if !is_allowed {
            return refuse(format!(
                "block uses rules version {new}, but the ledger is at version {old}"
            ));
        }
        for (number, envelope) in view.envelopes().enumerate() {
            if envelope.view.header().ledger_id() != &self.genesis.ledger_id {
                return refuse(format!("envelope {number} is for a different ledger"));
            }
            if let Err(refusal) = check_record_structure(envelope.view) {
                return refuse(format!("envelope {number}: {refusal}"));
            }
        }
        Ok(view)
    }

    fn envelope(
        &mut self,
        block: BlockView<'_>,
        (envelope, header_digest): (&BlockEnvelope<'_>, Hash32),
        all_results: &mut [u8],
        (effects, given): (&mut Effects, &Given<'_>),
        sweep_budget: &mut u32,
        plain: &mut bool,
    ) -> (EnvelopeOutcome, [u8; LEAF_BYTES]) {
        let header = block.header();
        let BlockEnvelope {
            view, first_record, ..
        } = *envelope;
        let placed = Placed {
            view,
            header_digest,
            first_sequence: header.first_sequence() + u64::from(first_record),
            timestamp_ns: header.timestamp_ns() + u64::from(first_record),
            block_timestamp_ns: header.timestamp_ns(),
        };
        let count = view.record_count() as usize;
        let first = first_record as usize * RESULT_BYTES;
        let mut results = Results::new(&mut all_results[first..first + count * RESULT_BYTES]);
        let effects_before = effects.count();
        let mut run = Run {
            genesis: &self.genesis,
            state: &mut self.state,
            effects,
            vouchers: given.vouchers,
            citations: given.citations,
            sweep_budget: *sweep_budget,
        };
        let verdict = run.envelope(&placed, &mut results);
        *sweep_budget = run.sweep_budget;
        *plain &= results.is_plain();
        let results_root = if results.is_plain() {
            self.roots.of_plain(count)
        } else {
            self.roots.of(results.bytes())
        };
        let fields = LeafFields {
            rules_version: header.rules_version(),
            first_sequence: placed.first_sequence,
            timestamp_ns: placed.timestamp_ns,
            results_root,
            effects_root: self.roots.of_effects(effects.since(effects_before)),
        };
        let effect_count = effects.count() - effects_before;
        let outcome = self.outcome(envelope, &placed, &verdict, effect_count);
        (outcome, leaf_bytes(view, &fields))
    }

    /// Appends the leaves to the log's Merkle tree and returns the completed subtrees.
    fn grow_tree(&mut self, leaves: &[u8], envelopes: &mut [EnvelopeOutcome]) -> Vec<Subtree> {
        let hashes = tree::leaf_hashes(leaves, LEAF_BYTES);
        for (envelope, hash) in envelopes.iter_mut().zip(&hashes) {
            envelope.leaf_hash = *hash;
        }
        let mut completed = Vec::new();
        self.frontier.extend(hashes, &mut completed);
        completed
    }

    fn outcome(
        &self,
        envelope: &BlockEnvelope<'_>,
        placed: &Placed<'_>,
        verdict: &Verdict,
        effect_count: usize,
    ) -> EnvelopeOutcome {
        let id_of = |slot: Slot| self.state.principals.get(slot).id;
        EnvelopeOutcome {
            first_sequence: placed.first_sequence,
            timestamp_ns: placed.timestamp_ns,
            record_count: placed.view.record_count(),
            code: verdict.code,
            original_sequence: verdict.original_sequence,
            offset: envelope.offset,
            principal: verdict.principal.map_or(ZERO_ID, id_of),
            envelope_id: placed.view.header().envelope_id(),
            consumed: verdict.consumed,
            // The cast is safe: the count is bounded by the block's records and sweeps.
            effect_count: effect_count as u32,
            // Filled in after the whole block has been executed.
            leaf_hash: [0; 32],
        }
    }

    /// Encodes the names that the block registered successfully.
    ///
    /// Layout by offset: 0 ID (16), 16 owner (16), 32 u16 kind, 34 u16 text length, 36 text. The
    /// state stores only a hash of the text, so this is the only chance to capture it.
    fn names_of(
        &self,
        view: BlockView<'_>,
        envelopes: &[EnvelopeOutcome],
        results: &[u8],
    ) -> Vec<u8> {
        let mut names = Vec::new();
        for (envelope, outcome) in view.envelopes().zip(envelopes) {
            if outcome.code != Code::Ok {
                continue;
            }
            for (index, head, conts) in Heads::new(envelope.view) {
                let at = (envelope.first_record + index) as usize * RESULT_BYTES;
                if head.kind() == kind::NAME && u16_at(results, at) == Code::Ok as u16 {
                    let id = object_id(
                        &self.genesis.ledger_id,
                        &outcome.principal,
                        &outcome.envelope_id,
                        index,
                    );
                    push_name(&mut names, (id, outcome.principal), head, conts);
                }
            }
        }
        names
    }
}

fn push_name(names: &mut Vec<u8>, ids: (Id16, Id16), head: RecordView<'_>, conts: &[u8]) {
    let (id, owner) = ids;
    let name = Name::of(head);
    let kind = name.name_kind.map_or(0, |kind| kind as u16);
    names.extend_from_slice(&id);
    names.extend_from_slice(&owner);
    names.extend_from_slice(&kind.to_le_bytes());
    names.extend_from_slice(&name.length.to_le_bytes());
    let end = names.len() + usize::from(name.length);
    names.extend_from_slice(&name.head_text);
    for cont in Records::new(conts) {
        names.extend_from_slice(cont.cont_payload());
    }
    names.truncate(end);
}
