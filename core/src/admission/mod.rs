//! Admission: the checks that the leader runs on envelopes before proposing them.
//!
//! There are two steps, so that invalid input is cheap to reject. [`Admission::new`] is cheap and
//! reads the state. It checks structure, ledger ID, signer, duplicates, timestamps and the live ID
//! quota, and what it rejects is never hashed. [`Admission::verify`] is expensive but stateless, so
//! it can run on its own thread. It checks signatures (batched across messages), Merkle roots and
//! proofs of possession.
//!
//! A message is up to 1 MiB of concatenated envelopes. An invalid envelope does not affect the
//! others unless its length cannot be determined. In that case the earlier envelopes are kept, and
//! the unparsable remainder counts as one `MALFORMED` envelope. Accepted envelopes are returned as
//! slices of the original messages.
//!
//! Results apply only to *this attempt*. Two envelopes with the same ID in one call are both
//! accepted, and the kernel marks the second `DUPLICATE` when it is applied.

mod prechecks;
#[cfg(feature = "python")]
mod python;

pub use prechecks::{AdmissionState, Seen, Signer, REVOKER_RESERVE_DIVISOR};
#[cfg(feature = "python")]
pub use python::{register, signed_bytes, PyAdmission};

use hashbrown::HashMap;

use crate::format::limits::{MAX_ENVELOPE_BYTES, RESULT_BYTES};
use crate::format::{
    kind, Code, EnvelopeView, Genesis, Hash32, Heads, Id16, Key32, Possession, Refusal, Rules,
    ZERO_ID,
};
use crate::kernel::extra_work;
use crate::verify::{verify_envelopes, InForce};
use prechecks::Screen;

/// One envelope's position in a client message, and whether admission accepted it.
#[derive(Debug, Clone)]
struct Entry {
    offset: usize,
    bytes: usize,
    /// Number of records, or 0 if the envelope could not be parsed.
    record_count: u32,
    /// The signer's principal, or zero if the envelope was rejected before signature verification.
    principal: Id16,
    code: Code,
    /// For a duplicate or ID conflict, the original envelope's first sequence number.
    original_sequence: u64,
    valid_until_ns: u64,
    /// Reason for rejection, or empty.
    detail: std::borrow::Cow<'static, str>,
}

/// A client message and the admission result of each envelope in it.
struct Message<M> {
    bytes: M,
    entries: Vec<Entry>,
    /// Whether the message is an approved rules upgrade. Set by `verify`.
    is_upgrade: bool,
}

/// Admission results for a batch of messages, each holding one or more envelopes.
pub struct Admission<M> {
    messages: Vec<Message<M>>,
    ledger_id: Hash32,
    operators: Vec<Key32>,
    operator_quorum: u32,
    rules_version: u16,
    signatures: u64,
}

impl<M: AsRef<[u8]>> Admission<M> {
    /// Splits client messages into envelopes and runs all checks except signature verification.
    pub fn new(
        messages: Vec<M>,
        now_ns: u64,
        genesis: &Genesis,
        state: &impl AdmissionState,
    ) -> Self {
        let mut screen = Screen::new(now_ns, genesis, state);
        let messages = messages
            .into_iter()
            .map(|bytes| {
                let entries = screen_message(bytes.as_ref(), &mut screen);
                Message {
                    bytes,
                    entries,
                    is_upgrade: false,
                }
            })
            .collect();
        Self {
            messages,
            ledger_id: genesis.ledger_id,
            operators: genesis.operators.clone(),
            operator_quorum: genesis.operator_quorum,
            rules_version: state.rules_version(),
            signatures: 0,
        }
    }

    /// Verifies the envelopes not yet rejected and returns the number of signatures checked.
    ///
    /// Envelopes that fail are rejected. `secret` seeds the batch verification and must be
    /// unpredictable and fresh for each call.
    pub fn verify(&mut self, secret: &[u8; 32], threads: usize) -> u64 {
        let mut places = Vec::new();
        let mut envelopes = Vec::new();
        for (m, message) in self.messages.iter().enumerate() {
            for (e, entry) in message.entries.iter().enumerate() {
                // The envelope was parsed once already, so this cannot fail.
                if let (Code::Ok, Ok(envelope)) = (entry.code, message.envelope(entry)) {
                    places.push((m, e));
                    envelopes.push(envelope);
                }
            }
        }
        let verdicts = verify_envelopes(&envelopes, &self.ledger_id, secret, threads);
        for ((m, e), refusal) in places.into_iter().zip(verdicts.refusals) {
            if let Some(refusal) = refusal {
                self.messages[m].entries[e].refuse(refusal);
            }
        }
        for m in 0..self.messages.len() {
            self.messages[m].is_upgrade = self.is_upgrade(m);
        }
        self.signatures += verdicts.signatures;
        verdicts.signatures
    }

    /// Returns whether any accepted envelope registers a key, which is slow to verify.
    pub fn registers_keys(&self) -> bool {
        self.messages.iter().enumerate().any(|(m, message)| {
            let envelopes = self.ok_entries(m).flat_map(|entry| message.envelope(entry));
            let mut heads = envelopes.flat_map(Heads::new);
            heads.any(|(_, head, _)| Possession::of(head).is_some())
        })
    }

    /// Returns whether the only accepted envelope of `m` is an approved upgrade.
    fn is_upgrade(&self, m: usize) -> bool {
        let in_force = InForce {
            version: self.rules_version,
            operators: &self.operators,
            quorum: self.operator_quorum,
        };
        let mut left = self.ok_entries(m);
        let (Some(entry), None) = (left.next(), left.next()) else {
            return false;
        };
        Rules::of(self.rules_version + 1).is_some()
            && self.messages[m]
                .envelope(entry)
                .is_ok_and(|envelope| in_force.are_replaced_by(envelope, &self.ledger_id))
    }

    /// Returns the rules version that message `m` upgrades to, or 0 if none.
    pub fn upgrades_to(&self, m: usize) -> u16 {
        if self.messages[m].is_upgrade {
            self.rules_version + 1
        } else {
            0
        }
    }

    /// Returns whether message `m` has an accepted membership change.
    pub fn changes_members(&self, m: usize) -> bool {
        let message = &self.messages[m];
        let mut envelopes = self
            .ok_entries(m)
            .filter_map(|entry| message.envelope(entry).ok());
        envelopes.any(|envelope| envelope.record(0).kind() == kind::MEMBERS)
    }

    /// Returns the total number of signatures that `verify` has checked.
    pub fn signatures(&self) -> u64 {
        self.signatures
    }

    pub fn message_count(&self) -> usize {
        self.messages.len()
    }

    /// Returns the number of envelopes in message `m`. Unparsable trailing bytes count as one
    /// envelope.
    pub fn envelope_count(&self, m: usize) -> usize {
        self.messages[m].entries.len()
    }

    pub fn codes(&self, m: usize) -> impl Iterator<Item = Code> + '_ {
        self.messages[m].entries.iter().map(|entry| entry.code)
    }

    /// Returns the reason why envelope `e` of message `m` was rejected, or "".
    pub fn detail(&self, m: usize, e: usize) -> &str {
        &self.messages[m].entries[e].detail
    }

    pub fn record_counts(&self, m: usize) -> impl Iterator<Item = u32> + '_ {
        self.messages[m]
            .entries
            .iter()
            .map(|entry| entry.record_count)
    }

    /// For each envelope in message `m`, returns the sequence number at which its ID was first
    /// used, or 0 if the ID is new.
    pub fn original_sequences(&self, m: usize) -> impl Iterator<Item = u64> + '_ {
        self.messages[m]
            .entries
            .iter()
            .map(|entry| entry.original_sequence)
    }

    pub fn ok_count(&self, m: usize) -> usize {
        self.ok_entries(m).count()
    }

    pub fn ok_records(&self, m: usize) -> u32 {
        self.ok_entries(m).map(|entry| entry.record_count).sum()
    }

    pub fn ok_extra_work(&self, m: usize) -> usize {
        let message = &self.messages[m];
        self.ok_entries(m)
            .filter_map(|entry| message.envelope(entry).ok())
            .map(extra_work)
            .sum()
    }

    /// Returns the total size of each principal's accepted envelopes in message `m`, largest first.
    pub fn payers(&self, m: usize) -> Vec<(Id16, u64)> {
        let mut bytes: HashMap<Id16, u64> = HashMap::new();
        for entry in self.ok_entries(m) {
            *bytes.entry(entry.principal).or_default() += entry.bytes as u64;
        }
        let mut payers: Vec<_> = bytes.into_iter().collect();
        payers.sort_unstable_by_key(|&(principal, bytes)| (u64::MAX - bytes, principal));
        payers
    }

    /// Rejects a principal's accepted envelopes in message `m` as `OVERLOADED`.
    pub fn turn_away(&mut self, m: usize, principal: &Id16) {
        for entry in &mut self.messages[m].entries {
            if entry.code == Code::Ok && entry.principal == *principal {
                let why = "the principal has exceeded its daily log write quota";
                entry.refuse(Refusal::new(Code::Overloaded, why));
            }
        }
    }

    /// Returns the per-record results for an envelope with a revoked or expired key.
    ///
    /// They match what executing the envelope would produce.
    pub fn refused_results(&self, m: usize, e: usize) -> Vec<u8> {
        let message = &self.messages[m];
        let entry = &message.entries[e];
        let mut results = vec![0; entry.record_count as usize * RESULT_BYTES];
        if let Ok(envelope) = message.envelope(entry) {
            for (index, _, _) in Heads::new(envelope) {
                let at = index as usize * RESULT_BYTES;
                results[at..at + 2].copy_from_slice(&entry.code.value().to_le_bytes());
            }
        }
        results
    }

    /// Returns the number of records in message `m`, including rejected ones.
    pub fn records(&self, m: usize) -> u32 {
        self.record_counts(m).sum()
    }

    pub fn min_valid_until_ns(&self, m: usize) -> Option<u64> {
        self.ok_entries(m).map(|entry| entry.valid_until_ns).min()
    }

    pub fn max_valid_until_ns(&self, m: usize) -> Option<u64> {
        self.ok_entries(m).map(|entry| entry.valid_until_ns).max()
    }

    pub fn envelope_bytes(&self, m: usize, e: usize) -> &[u8] {
        let message = &self.messages[m];
        let entry = &message.entries[e];
        &message.bytes.as_ref()[entry.offset..entry.offset + entry.bytes]
    }

    pub fn message(&self, m: usize) -> &M {
        &self.messages[m].bytes
    }

    /// Returns whether every envelope of message `m` was accepted.
    pub fn is_whole(&self, m: usize) -> bool {
        self.codes(m).all(|code| code == Code::Ok)
    }

    pub fn ok_slices(&self, m: usize) -> impl Iterator<Item = &[u8]> {
        let bytes = self.messages[m].bytes.as_ref();
        self.ok_entries(m)
            .map(move |entry| &bytes[entry.offset..entry.offset + entry.bytes])
    }

    fn ok_entries(&self, m: usize) -> impl Iterator<Item = &Entry> {
        self.messages[m]
            .entries
            .iter()
            .filter(|entry| entry.code == Code::Ok)
    }
}

impl<M: AsRef<[u8]>> Message<M> {
    fn envelope(&self, entry: &Entry) -> Result<EnvelopeView<'_>, Refusal> {
        EnvelopeView::frame(&self.bytes.as_ref()[entry.offset..entry.offset + entry.bytes])
    }
}

impl Entry {
    fn refuse(&mut self, refusal: Refusal) {
        self.code = refusal.code;
        self.detail = refusal.detail;
    }

    /// Creates the entry for a message's unparsable trailing bytes, or for a message rejected as a
    /// whole.
    fn rest(offset: usize, bytes: usize, refusal: Refusal) -> Self {
        Self {
            offset,
            bytes,
            record_count: 0,
            principal: ZERO_ID,
            code: refusal.code,
            original_sequence: 0,
            valid_until_ns: 0,
            detail: refusal.detail,
        }
    }
}

fn screen_message<S: AdmissionState>(message: &[u8], screen: &mut Screen<'_, S>) -> Vec<Entry> {
    if message.len() > MAX_ENVELOPE_BYTES {
        let refusal = Refusal::new(Code::TooLarge, "message exceeds 1 MiB");
        return vec![Entry::rest(0, message.len(), refusal)];
    }
    if message.is_empty() {
        let refusal = Refusal::malformed("message contains no envelopes");
        return vec![Entry::rest(0, 0, refusal)];
    }
    let mut entries = Vec::new();
    let mut offset = 0;
    while offset < message.len() {
        let rest = &message[offset..];
        match EnvelopeView::frame(rest) {
            Ok(envelope) => {
                entries.push(screen_envelope(envelope, offset, screen));
                offset += envelope.bytes().len();
            }
            Err(refusal) => {
                entries.push(Entry::rest(offset, rest.len(), refusal));
                break;
            }
        }
    }
    entries
}

fn screen_envelope<S: AdmissionState>(
    envelope: EnvelopeView<'_>,
    offset: usize,
    screen: &mut Screen<'_, S>,
) -> Entry {
    let mut entry = Entry {
        offset,
        bytes: envelope.bytes().len(),
        record_count: envelope.record_count(),
        principal: ZERO_ID,
        code: Code::Ok,
        original_sequence: 0,
        valid_until_ns: envelope.header().valid_until_ns(),
        detail: "".into(),
    };
    match screen.check(envelope) {
        Ok(Seen::No) => {
            let signer = screen.signer(envelope.header().signer());
            entry.principal = signer.map_or(ZERO_ID, |signer| signer.principal);
        }
        Ok(Seen::Duplicate { first_sequence }) => {
            entry.code = Code::Duplicate;
            entry.original_sequence = first_sequence;
        }
        Ok(Seen::Conflict { first_sequence }) => {
            entry.code = Code::IdConflict;
            entry.original_sequence = first_sequence;
        }
        Err(refusal) => entry.refuse(refusal),
    }
    entry
}
