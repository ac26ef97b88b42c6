//! Batch verification of a block's voucher signatures before the block is applied.
//!
//! Verifying a voucher needs state, because its channel determines the key. Vouchers whose channel
//! exists at the start of the block are collected, then verified in one stateless batch. The
//! VOUCHER rule looks up the result, and verifies any other voucher individually. Each result is
//! stored with its key, so it stays valid whatever the block changes.

use hashbrown::HashMap;

use super::kernel::Kernel;
use crate::format::{BlockView, ChannelStatus, Hash32, Heads, Key32, RecordView, Voucher};
use crate::kernel::rows::{Channel, Slot};
use crate::kernel::state::State;
use crate::verify::{verify_voucher, verify_vouchers, KeyedVoucher};

/// The vouchers of one block whose signatures are to be verified together.
pub struct VoucherBatch<'a> {
    ledger_id: Hash32,
    /// The sequence number of each voucher's record.
    sequences: Vec<u64>,
    vouchers: Vec<KeyedVoucher<'a>>,
}

#[derive(Default)]
pub struct CheckedVouchers {
    /// The key used and the verification result, by sequence number.
    answers: HashMap<u64, (Key32, bool)>,
}

impl VoucherBatch<'_> {
    pub fn len(&self) -> usize {
        self.vouchers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.vouchers.is_empty()
    }

    pub fn verify(&self, threads: usize) -> CheckedVouchers {
        if self.is_empty() {
            return CheckedVouchers::default();
        }
        let answers = verify_vouchers(&self.vouchers, &self.ledger_id, threads);
        let keys = self.vouchers.iter().map(|keyed| keyed.key);
        let keyed = keys.zip(answers);
        CheckedVouchers {
            answers: self.sequences.iter().copied().zip(keyed).collect(),
        }
    }
}

impl CheckedVouchers {
    /// Returns whether a voucher's signature is valid, verifying it now if not cached.
    pub fn holds(&self, sequence: u64, keyed: &KeyedVoucher<'_>, ledger_id: &Hash32) -> bool {
        match self.answers.get(&sequence) {
            Some((key, answer)) if *key == keyed.key => *answer,
            _ => verify_voucher(keyed, ledger_id),
        }
    }
}

impl Kernel {
    /// Collects the vouchers of a block whose signatures are likely to be needed.
    ///
    /// Accepts any bytes, including an invalid block.
    pub fn collect_vouchers<'a>(&self, block: &'a [u8]) -> VoucherBatch<'a> {
        let mut batch = VoucherBatch {
            ledger_id: self.genesis.ledger_id,
            sequences: Vec::new(),
            vouchers: Vec::new(),
        };
        let Ok(view) = BlockView::parse(block) else {
            return batch;
        };
        if self.state.channels.len() == 0 {
            return batch;
        }
        for envelope in view.envelopes() {
            let Some(key) = self.state.keys.find_row(*envelope.view.header().signer()) else {
                continue;
            };
            // Cannot overflow: `BlockView` has validated the sequence numbers.
            let first = view.header().first_sequence() + u64::from(envelope.first_record);
            for (index, record, _) in Heads::new(envelope.view) {
                if let Some(keyed) = due(&self.state, key.principal, record) {
                    batch.sequences.push(first + u64::from(index));
                    batch.vouchers.push(keyed);
                }
            }
        }
        batch
    }
}

/// Returns a record's voucher and channel key if execution would check its signature.
///
/// Only a channel's payee can make the ledger verify its vouchers.
fn due<'a>(state: &State, principal: Slot, record: RecordView<'a>) -> Option<KeyedVoucher<'a>> {
    let voucher = Voucher::of(record)?;
    let channel: &Channel = state.channels.find_row(voucher.channel())?;
    let is_payee = state.accounts.get(channel.payee).owner == principal;
    let is_due = channel.status != ChannelStatus::Closed && voucher.cumulative() >= channel.highest;
    (is_payee && is_due).then_some(KeyedVoucher {
        key: channel.key,
        voucher,
    })
}
