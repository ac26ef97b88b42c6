//! The cheap admission checks that run before signature verification.
//!
//! The first check that fails determines the code.
//!
//! | check | code |
//! |---|---|
//! | header fields | MALFORMED |
//! | ledger ID | WRONG_LEDGER |
//! | signer's key is registered | UNKNOWN_SIGNER; TOO_LATE if it was evicted |
//! | ID is unused | DUPLICATE, ID_CONFLICT; BAD_ROOT if only the header matches |
//! | ID timestamp is consistent with valid_until | BAD_ID_TIME |
//! | ID timestamp is at most 5 s ahead | ID_IN_FUTURE |
//! | valid_until has not passed | TOO_LATE |
//! | record structure | MALFORMED |
//! | signer's key is not revoked or expired | KEY_REVOKED, KEY_EXPIRED |
//! | principal is within its live ID quota (`REVOKER_RESERVE_DIVISOR`) | OVERLOADED |
//!
//! The ID is checked before timestamps and key validity so that a retry always gets its original
//! results. Those cover all records, so the sender must supply all of them.
//!
//! TOO_LATE is provisional: the envelope cannot be executed any more, but only the node's ID index
//! knows whether it was executed earlier.
//!
//! Key expiry uses log time, so envelopes that are in the log but not yet applied see the same
//! expiry.

use hashbrown::HashMap;

use crate::format::limits::{ID_FUTURE_TOLERANCE_NS, RECORD_BYTES};
use crate::format::{
    check_record_structure, Code, EnvelopeHeader, EnvelopeView, Genesis, Hash32, Id16, Key32,
    Refusal,
};
use crate::tree;

/// 1/N of a principal's quota of unexpired envelope IDs is reserved for keys that can revoke other
/// keys.
///
/// This lets the owner revoke a stolen key that is flooding the ledger.
pub const REVOKER_RESERVE_DIVISOR: u32 = 16;

/// The applied ledger state that admission reads. Implemented by the kernel.
pub trait AdmissionState {
    fn signer(&self, key: &Key32) -> Option<Signer>;

    /// Returns whether the key was registered once, and its row has since been deleted.
    fn is_evicted(&self, _key: &Key32) -> bool {
        false
    }

    /// Returns whether the principal has already used the envelope's ID.
    ///
    /// Implementations compute `header.digest()` only if the ID is found.
    fn seen(&self, principal: &Id16, header: EnvelopeHeader<'_>) -> Seen;

    /// Returns the number of unexpired envelope IDs that the principal has used.
    fn live_ids(&self, principal: &Id16) -> u32;

    fn rules_version(&self) -> u16;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signer {
    pub principal: Id16,
    /// The rejection code if the key may no longer sign.
    pub refusal: Option<Code>,
    /// Whether the key can revoke other keys. Only such keys may use the reserved part of the
    /// envelope ID quota.
    pub is_chief: bool,
}

/// The result of looking up an envelope ID for deduplication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// The ID is new.
    No,
    /// The same envelope has already been executed.
    Duplicate {
        /// First sequence number of the original envelope.
        first_sequence: u64,
    },
    /// A different envelope has already used the ID.
    Conflict {
        /// First sequence number of the envelope that used the ID.
        first_sequence: u64,
    },
}

/// Runs the pre-signature checks on one batch of envelopes.
pub(super) struct Screen<'a, S> {
    state: &'a S,
    ledger_id: Hash32,
    max_lifetime_ns: u64,
    cap_live_ids: u32,
    now_ns: u64,
    signers: HashMap<Key32, Option<Signer>>,
    /// How many more envelope IDs each principal may use, after those accepted in this batch.
    room: HashMap<Id16, u32>,
}

impl<'a, S: AdmissionState> Screen<'a, S> {
    pub(super) fn new(now_ns: u64, genesis: &Genesis, state: &'a S) -> Self {
        Self {
            state,
            ledger_id: genesis.ledger_id,
            max_lifetime_ns: genesis.max_lifetime_ns,
            cap_live_ids: genesis.cap_live_ids,
            now_ns,
            signers: HashMap::new(),
            room: HashMap::new(),
        }
    }

    /// Runs all checks on one envelope except signature verification.
    ///
    /// # Errors
    /// The first check that fails, in the order listed in the module documentation.
    pub(super) fn check(&mut self, envelope: EnvelopeView<'_>) -> Result<Seen, Refusal> {
        envelope.check_shape()?;
        let header = envelope.header();
        if *header.ledger_id() != self.ledger_id {
            return Err(Refusal::new(
                Code::WrongLedger,
                "envelope is for a different ledger",
            ));
        }
        let Some(signer) = self.signer(header.signer()) else {
            if self.state.is_evicted(header.signer()) {
                return Err(Refusal::new(Code::TooLate, "signing key was evicted"));
            }
            let why = "signing key not found in this node's applied state";
            return Err(Refusal::new(Code::UnknownSigner, why));
        };
        let seen = self.state.seen(&signer.principal, header);
        if seen != Seen::No {
            return check_records(envelope, seen);
        }
        envelope.check_binding(&self.ledger_id, self.max_lifetime_ns)?;
        self.check_now(header)?;
        check_record_structure(envelope)?;
        if let Some(code) = signer.refusal {
            let why = "signing key is revoked or expired";
            return Err(Refusal::new(code, why));
        }
        self.take_room(signer)?;
        Ok(Seen::No)
    }

    pub(super) fn signer(&mut self, key: &Key32) -> Option<Signer> {
        let state = self.state;
        *self
            .signers
            .entry(*key)
            .or_insert_with(|| state.signer(key))
    }

    fn check_now(&self, header: EnvelopeHeader<'_>) -> Result<(), Refusal> {
        if header.id_time_ns() > self.now_ns.saturating_add(ID_FUTURE_TOLERANCE_NS) {
            let why = "envelope ID timestamp is more than 5 s in the future";
            return Err(Refusal::new(Code::IdInFuture, why));
        }
        if header.valid_until_ns() < self.now_ns {
            return Err(Refusal::new(Code::TooLate, "valid_until has passed"));
        }
        Ok(())
    }

    fn take_room(&mut self, signer: Signer) -> Result<(), Refusal> {
        let (state, cap) = (self.state, self.cap_live_ids);
        let room = self
            .room
            .entry(signer.principal)
            .or_insert_with(|| cap.saturating_sub(state.live_ids(&signer.principal)));
        let kept = if signer.is_chief {
            0
        } else {
            cap / REVOKER_RESERVE_DIVISOR
        };
        if *room <= kept {
            let why = "the principal has reached its limit of unexpired envelope IDs";
            return Err(Refusal::new(Code::Overloaded, why));
        }
        *room -= 1;
        Ok(())
    }
}

/// Rejects a duplicate envelope whose records do not match the Merkle root in its header.
///
/// Every receipt contains the header, so the header alone must not reveal the results.
fn check_records(envelope: EnvelopeView<'_>, seen: Seen) -> Result<Seen, Refusal> {
    let is_same = || {
        let root = tree::root(envelope.records_bytes(), RECORD_BYTES);
        root == *envelope.header().records_root()
    };
    if matches!(seen, Seen::Duplicate { .. }) && !is_same() {
        let why = "the records root does not match the records";
        return Err(Refusal::new(Code::BadRoot, why));
    }
    Ok(seen)
}
