//! State mutations for principals, keys, names, units and accounts.

use super::tables::State;
use super::undo_journal::Undo;
use crate::format::{account_flag, Genesis, Id16, PrincipalType, Rules, Scope};
use crate::kernel::rows::{
    Account, CardRetention, Key, LiveId, Name, Principal, Reference, Slot, Unit,
};

impl State {
    pub fn from_genesis(genesis: &Genesis) -> Self {
        let mut state = Self {
            next_sequence: 1,
            card_memory: CardRetention::of(genesis),
            rules: Rules::of(genesis.rules_version).unwrap_or_default(),
            log_version: genesis.rules_version,
            ..Self::default()
        };
        let operators = genesis.operators.iter().zip(0_u32..).map(|(key, index)| {
            let id = genesis.operator_principal(index);
            (id, PrincipalType::Operator, *key, Scope::Operate)
        });
        let nodes = genesis.nodes.iter().map(|node| {
            let id = genesis.node_principal(node.raft_id);
            (id, PrincipalType::Node, node.ledger_key, Scope::Node)
        });
        for (id, kind, key, scope) in operators.chain(nodes) {
            let principal = state.insert_principal(id, kind, 0);
            state.insert_key(Key {
                key,
                principal,
                scope,
                revoked: false,
                is_confined: false,
                registered_at: 0,
                until_ns: 0,
                revoked_at: 0,
                line: Slot::MAX,
                parent: Slot::MAX,
            });
        }
        state
    }

    pub fn insert_principal(&mut self, id: Id16, kind: PrincipalType, registered_at: u64) -> Slot {
        let slot = self.principals.insert(Principal {
            id,
            kind,
            registered_at,
            ..Principal::default()
        });
        if kind == PrincipalType::Operator {
            self.operators.push(slot);
        }
        self.journal.note(|| Undo::PrincipalInserted(slot));
        slot
    }

    pub fn insert_key(&mut self, key: Key) {
        let slot = self.keys.insert(key);
        self.principals.get_mut(key.principal).keys.push(slot);
        self.journal.note(|| Undo::KeyInserted(slot));
    }

    /// Returns a key for modification, saving its old value in the undo journal.
    ///
    /// The caller must not change the key bytes or the principal.
    pub fn key_mut(&mut self, slot: Slot) -> &mut Key {
        let key = self.keys.get_mut(slot);
        self.journal.note(|| Undo::KeyChanged(slot, *key));
        key
    }

    pub fn insert_name(&mut self, name: Name) {
        let slot = self.names.insert(name);
        self.name_texts
            .insert((name.owner, name.kind, name.text_hash));
        self.principals.get_mut(name.owner).name_count += 1;
        self.journal.note(|| Undo::NameInserted(slot));
    }

    /// Inserts a unit and its issuance account.
    pub fn insert_unit(&mut self, id: Id16, issuer: Slot, symbol: [u8; 16], exponent: u8) -> Slot {
        // The unit's slot is not known yet, so 0 is a placeholder that is corrected below.
        let account = self.insert_account(id, issuer, 0, account_flag::ISSUANCE);
        let slot = self.units.insert(Unit {
            id,
            issuer,
            symbol,
            exponent,
            account,
            ..Unit::default()
        });
        self.accounts.get_mut(account).unit = slot;
        self.accounts_of_units.take_back();
        self.accounts_of_units.add(slot, id);
        self.symbols.insert(symbol, slot);
        self.journal.note(|| Undo::UnitInserted(slot));
        slot
    }

    pub fn insert_account(&mut self, id: Id16, owner: Slot, unit: Slot, flags: u16) -> Slot {
        let slot = self.accounts.insert(Account {
            id,
            owner,
            unit,
            flags,
            pool_count: 0,
            credit_limit: 0,
            debits_pending: 0,
            debits_posted: 0,
            credits_pending: 0,
            credits_posted: 0,
        });
        self.principals.get_mut(owner).account_count += 1;
        self.accounts_of_owners.add(owner, id);
        self.accounts_of_units.add(unit, id);
        self.gather.touch(slot);
        self.journal.note(|| Undo::AccountInserted(slot));
        slot
    }

    /// Returns an account for modification, adding an undo entry and a history index entry.
    #[inline]
    pub fn account_mut(&mut self, slot: Slot) -> &mut Account {
        self.gather.touch(slot);
        let account = self.accounts.get_mut(slot);
        self.journal.note(|| Undo::AccountChanged(slot, *account));
        account
    }

    pub fn insert_reference(&mut self, reference: Reference) {
        self.references.push(reference);
        self.principals.get_mut(reference.principal).reference_count += 1;
        self.journal.note(|| Undo::ReferenceInserted);
    }

    /// Stores a used envelope ID. Not journaled: the ID stays used after a rollback.
    pub fn insert_live_id(&mut self, live: LiveId) {
        self.live_ids.push(live);
        self.principals.get_mut(live.principal).live_id_count += 1;
    }
}
