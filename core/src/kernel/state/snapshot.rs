//! Copies the state for hashing or serializing in the background.

use super::tables::State;

impl State {
    /// Returns a copy that shares the rows but lacks indexes. It can only be serialized.
    pub fn snapshot(&self) -> Self {
        Self {
            next_sequence: self.next_sequence,
            min_next_timestamp_ns: self.min_next_timestamp_ns,
            rules: self.rules,
            log_version: self.log_version,
            changed_over_at: self.changed_over_at,
            third_version: self.third_version.clone(),
            principals: self.principals.clone(),
            keys: self.keys.clone(),
            names: self.names.clone(),
            units: self.units.clone(),
            accounts: self.accounts.clone(),
            holds: self.holds.clone(),
            channels: self.channels.clone(),
            cards: self.cards.clone(),
            price_lines: self.price_lines.clone(),
            terms: self.terms.clone(),
            destinations: self.destinations.clone(),
            live_ids: self.live_ids.rows_only(),
            references: self.references.rows_only(),
            reference_window: self.reference_window.clone(),
            corrections: self.corrections.clone(),
            disputes: self.disputes.clone(),
            limits: self.limits.clone(),
            marks: self.marks.clone(),
            zones: self.zones.clone(),
            mandates: self.mandates.clone(),
            quotes: self.quotes.clone(),
            exchanges: self.exchanges.clone(),
            netting: self.netting.clone(),
            claims: self.claims.clone(),
            recoveries: self.recoveries.rows_only(),
            forgotten_keys: self.forgotten_keys.clone(),
            admissions: self.admissions.clone(),
            consents: self.consents.clone(),
            awaited: self.awaited.clone(),
            nodes: self.nodes.clone(),
            quorum: self.quorum.clone(),
            authorities: self.authorities.clone(),
            lists: self.lists.clone(),
            grants: self.grants.clone(),
            shares: self.shares.clone(),
            relations: self.relations.clone(),
            ..Self::default()
        }
    }
}
