//! The UPGRADE record, which switches to a new rules version (format.md section 6).

use super::layout::Head;
use super::limits::RECORD_BYTES;
use super::numbers::kind;
use super::record::{RecordView, Records};
use super::records::Upgrade;
use super::{Code, Hash32, Key32};

const UPGRADE_PREFIX: &[u8] = b"tallystick/rules/v1\0";
const MAX_APPROVALS: u16 = 16;

/// An operator's signed approval of an upgrade.
#[derive(Debug, Clone, Copy)]
pub struct Approval<'a> {
    pub key: &'a Key32,
    /// The operator's signature over [`approval_bytes`].
    pub signature: &'a [u8; 64],
}

pub fn approval_bytes(ledger_id: &Hash32, version: u16) -> Vec<u8> {
    [UPGRADE_PREFIX, ledger_id, &version.to_le_bytes()].concat()
}

/// Parses an UPGRADE record into its target version and unverified approvals.
///
/// # Errors
/// The code of the failed format check, or `UNKNOWN_KIND` if the head is not an UPGRADE.
pub fn read_upgrade<'a>(
    head: RecordView<'a>,
    conts: &'a [u8],
) -> Result<(u16, Vec<Approval<'a>>), Code> {
    let require = |holds: bool, code: Code| if holds { Ok(()) } else { Err(code) };
    require(head.kind() == kind::UPGRADE, Code::UnknownKind)?;
    require(head.flags() == 0, Code::UnknownFlags)?;
    let is_count = (1..=MAX_APPROVALS).contains(&head.cont_count())
        && conts.len() == usize::from(head.cont_count()) * RECORD_BYTES;
    require(is_count, Code::ContNotAllowed)?;
    require(Upgrade::is_reserved_zero(head), Code::ReservedNonzero)?;
    let payloads: Vec<_> = Records::new(conts).map(RecordView::cont_payload).collect();
    let are_padded = payloads.iter().all(|payload| payload[96..] == [0; 8]);
    require(are_padded, Code::ReservedNonzero)?;
    let version = Upgrade::of(head).version;
    require(version > 1, Code::BadField)?;
    let approvals: Vec<_> = payloads.into_iter().filter_map(approval).collect();
    let ascend = approvals.windows(2).all(|pair| pair[0].key < pair[1].key);
    require(ascend, Code::BadField)?;
    Ok((version, approvals))
}

fn approval(payload: &[u8; 104]) -> Option<Approval<'_>> {
    Some(Approval {
        key: payload.first_chunk()?,
        signature: payload[32..].first_chunk()?,
    })
}
