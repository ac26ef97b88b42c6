//! The kernel's implementation of the state lookups that admission needs.

use crate::admission::{AdmissionState, Seen, Signer};
use crate::format::{Code, EnvelopeHeader, Id16, Key32, Scope};
use crate::kernel::rules::kernel::Kernel;

impl AdmissionState for Kernel {
    fn signer(&self, key: &Key32) -> Option<Signer> {
        let key = self.state.keys.find_row(*key)?;
        let refusal = if key.revoked {
            Some(Code::KeyRevoked)
        } else if key.is_active(self.state.min_next_timestamp_ns) {
            None
        } else {
            Some(Code::KeyExpired)
        };
        Some(Signer {
            principal: self.state.principals.get(key.principal).id,
            refusal,
            is_chief: matches!(key.scope, Scope::Owner | Scope::Operate | Scope::Node),
        })
    }

    fn is_evicted(&self, key: &Key32) -> bool {
        self.state.is_evicted(key)
    }

    fn seen(&self, principal: &Id16, header: EnvelopeHeader<'_>) -> Seen {
        let Some(principal) = self.state.principals.find(*principal) else {
            return Seen::No;
        };
        let Some(live) = self.state.live_ids.find((principal, header.envelope_id())) else {
            return Seen::No;
        };
        let first_sequence = live.first_sequence;
        if live.header_digest == header.digest() {
            Seen::Duplicate { first_sequence }
        } else {
            Seen::Conflict { first_sequence }
        }
    }

    fn live_ids(&self, principal: &Id16) -> u32 {
        let row = self.state.principals.find_row(*principal);
        row.map_or(0, |principal| principal.live_id_count)
    }

    fn rules_version(&self) -> u16 {
        self.state.log_version
    }
}
