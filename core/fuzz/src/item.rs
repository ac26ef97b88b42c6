//! A head record with the content of its CONTs, for mutating and then repairing.
//!
//! Hashes, signatures and the order of ids depend on the rest of a record. `seal` recomputes them
//! after a mutation, so that the mutation itself is tested.

use sha2::{Digest, Sha256};
use tallystick_core::format::limits::{
    CONT_PAYLOAD_BYTES, EXCHANGE_PREFIX, MAX_QUOTE_LINES, QUOTE_PREFIX, RECORD_BYTES,
};
use tallystick_core::format::{cont_hash, kind, u16_at, Hash32, Id16, Key32, VOUCHER_PREFIX};

use crate::cast::Cast;

pub type Record = [u8; RECORD_BYTES];

const QUOTE_HEAD_BYTES: usize = 112;
const QUOTE_LINE_BYTES: usize = 80;
const SIGNATURE_BYTES: usize = 64;
/// CONT payload size of a priced hold's terms, and of an exchange quote.
const TERMS_BYTES: usize = 3 * CONT_PAYLOAD_BYTES;

#[derive(Clone)]
pub struct Item {
    pub head: Record,
    /// The payloads of its CONTs, back to back.
    pub content: Vec<u8>,
    nonces: Vec<Id16>,
    /// Sequence number and derived id in the original story.
    pub sequence: u64,
    pub id: Id16,
    /// Whether the record succeeded in the original story.
    pub is_done: bool,
}

impl Item {
    /// Parses an envelope's records. For a record index, `derive` returns the derived id and
    /// `is_done` whether the record succeeded.
    pub fn all(
        records: &[u8],
        first_sequence: u64,
        derive: impl Fn(u32) -> Id16,
        is_done: impl Fn(u32) -> bool,
    ) -> Vec<Self> {
        let mut items: Vec<Self> = Vec::new();
        for (index, record) in records.chunks_exact(RECORD_BYTES).enumerate() {
            match items.last_mut() {
                Some(item) if u16_at(record, 0) == kind::CONT => {
                    let (payload, nonce) = record[8..].split_at(CONT_PAYLOAD_BYTES);
                    item.content.extend_from_slice(payload);
                    item.nonces.push(nonce.try_into().expect("16 bytes"));
                }
                _ => items.push(Self {
                    head: record.try_into().expect("a whole record"),
                    content: Vec::new(),
                    nonces: Vec::new(),
                    sequence: first_sequence + index as u64,
                    id: derive(index as u32),
                    is_done: is_done(index as u32),
                }),
            }
        }
        items
    }

    /// Returns a transfer with no accounts and no amount, which always fails.
    pub fn failing() -> Self {
        let mut head = [0; RECORD_BYTES];
        head[..2].copy_from_slice(&kind::TRANSFER.to_le_bytes());
        head[112..].fill(1);
        Self {
            head,
            content: Vec::new(),
            nonces: Vec::new(),
            sequence: 0,
            id: Id16::default(),
            is_done: false,
        }
    }

    pub fn kind(&self) -> u16 {
        u16_at(&self.head, 0)
    }

    /// Returns the number of records, including CONTs.
    pub fn count(&self) -> usize {
        1 + self.content.len() / CONT_PAYLOAD_BYTES
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&self.head);
        let payloads = self.content.chunks_exact(CONT_PAYLOAD_BYTES);
        for (payload, nonce) in payloads.zip(&self.nonces) {
            let mut cont = [0; RECORD_BYTES];
            cont[..2].copy_from_slice(&kind::CONT.to_le_bytes());
            cont[8..8 + CONT_PAYLOAD_BYTES].copy_from_slice(payload);
            cont[112..].copy_from_slice(nonce);
            out.extend_from_slice(&cont);
        }
        if !self.content.is_empty() {
            let hash = cont_hash(&out[begin + RECORD_BYTES..]);
            out[begin + 80..begin + 112].copy_from_slice(&hash);
        }
    }

    /// Returns the id of the quote that prices this record, if any.
    pub fn quote_id(&self) -> Option<Id16> {
        let at = match self.kind() {
            kind::RESERVE if self.head[6] == 2 => 200,
            kind::METER if self.head[7] == 1 => 0,
            _ => return None,
        };
        self.content.get(at..at + 16)?.first_chunk().copied()
    }

    pub fn sign_voucher(&mut self, cast: &Cast, channel_key: Option<&Key32>) {
        let message = [VOUCHER_PREFIX, &cast.ledger_id, &self.head[8..64]].concat();
        if let Some(secret) = channel_key.and_then(|key| cast.secret(key)) {
            self.head[64..].copy_from_slice(&<[u8; 64]>::from(secret.sign(&message)));
        }
    }

    /// Recomputes signatures, quote ids and sort order after a mutation.
    pub fn seal(&mut self, cast: &Cast) {
        match self.kind() {
            kind::RELATION if self.head[8..24] > self.head[24..40] => {
                let (first, second) = self.head[8..40].split_at_mut(16);
                first.swap_with_slice(second);
            }
            kind::LIST => sort(&mut self.content, 16),
            kind::TRANSFER if self.content.len() == TERMS_BYTES => {
                let signed = &mut self.content[32..184 + SIGNATURE_BYTES];
                sign(cast, EXCHANGE_PREFIX, signed);
            }
            kind::RESERVE if self.content.len() > TERMS_BYTES => {
                let (terms, quote) = self.content.split_at_mut(TERMS_BYTES);
                if let Some(id) = seal_quote(cast, quote) {
                    terms[200..216].copy_from_slice(&id);
                }
            }
            kind::METER if self.head[7] == 1 && !self.content.is_empty() => {
                let meters = usize::from(u16_at(&self.content, 96)).min(32);
                let used = (104 + 24 * meters).next_multiple_of(CONT_PAYLOAD_BYTES);
                let used = used.min(self.content.len());
                let (usage, quote) = self.content.split_at_mut(used);
                if let Some(id) = seal_quote(cast, quote) {
                    usage[..16].copy_from_slice(&id);
                }
            }
            _ => {}
        }
    }
}

/// Sorts the entries of a list, leaving zero padding at the end.
fn sort(content: &mut [u8], size: usize) {
    let mut parts: Vec<Vec<u8>> = content.chunks(size).map(<[u8]>::to_vec).collect();
    parts.sort_by_key(|part| (part.iter().all(|&byte| byte == 0), part.clone()));
    content.copy_from_slice(&parts.concat());
}

/// Signs `signed`, which starts with the signer's key, and puts the signature in its last 64 bytes.
fn sign(cast: &Cast, prefix: &[u8], signed: &mut [u8]) {
    let (body, signature) = signed.split_at_mut(signed.len() - SIGNATURE_BYTES);
    let key = body.first_chunk().expect("a key stands first");
    if let Some(secret) = cast.secret(key) {
        let message = [prefix, &cast.ledger_id, body].concat();
        signature.copy_from_slice(&<[u8; 64]>::from(secret.sign(&message)));
    }
}

/// Sorts and signs a quote. Returns its id, or `None` if the content is too short.
fn seal_quote(cast: &Cast, content: &mut [u8]) -> Option<Id16> {
    let count = usize::from(*content.first()?).min(MAX_QUOTE_LINES);
    let end = QUOTE_HEAD_BYTES + QUOTE_LINE_BYTES * count;
    sort(content.get_mut(QUOTE_HEAD_BYTES..end)?, QUOTE_LINE_BYTES);
    sign(
        cast,
        QUOTE_PREFIX,
        content.get_mut(8..end + SIGNATURE_BYTES)?,
    );
    let hash = Sha256::new().chain_update(QUOTE_PREFIX);
    let hash = Hash32::from(hash.chain_update(&content[8..end]).finalize());
    hash.first_chunk().copied()
}
