//! The wire format: zero-copy views of blocks, envelopes and records.
//!
//! A parser validates borrowed bytes once and returns a *view* with typed getters. Nothing is
//! copied or allocated per record. A view always has the right length, so its getters cannot fail.
//! Offsets and section numbers refer to `format.md`.
//!
//! Parsers fail with a [`Refusal`]: a [`Code`] below 64 and a message. Validating a record's
//! *content* (kind, flags, fields) is the kernel's job.

mod block;
mod bounds;
mod bytes;
mod code;
mod continuations;
mod envelope;
mod genesis;
mod ids;
mod layout;
pub mod limits;
mod numbers;
mod proof_of_possession;
mod record;
pub mod records;
pub mod rows;
mod rules;
mod upgrade;
mod voucher;

pub use block::{write_block_header, BlockEnvelope, BlockHeader, BlockView, Envelopes};
pub(crate) use bytes::array_at;
pub use bytes::{id16_at, u128_at, u16_at, u32_at, u64_at, Hash32, Id16, Key32, ZERO_ID};
pub use code::Code;
pub use continuations::{check_record_structure, cont_hash, Heads};
pub use envelope::{write_envelope_header, EnvelopeHeader, EnvelopeView, HeaderFields};
pub use genesis::{Genesis, GenesisNode};
pub use ids::{node_principal_index, object_id, sha256};
pub use layout::{Head, Path, Readers, RowError, Scopes};
pub use numbers::*;
pub use proof_of_possession::{Possession, POSSESSION_PREFIX};
pub use record::{RecordView, Records};
pub use rules::{Rules, FOURTH, THIRD};
pub use upgrade::{approval_bytes, read_upgrade, Approval};
pub use voucher::{Voucher, VOUCHER_PREFIX};

use std::borrow::Cow;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code:?}: {detail}")]
pub struct Refusal {
    /// A rejection code below 64 (format.md section 11).
    pub code: Code,
    /// Human-readable explanation. Programs must not parse it.
    pub detail: Cow<'static, str>,
}

impl Refusal {
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            detail: detail.into(),
        }
    }

    pub fn malformed(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::Malformed, detail)
    }
}
