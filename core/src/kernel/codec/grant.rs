//! Row codec for grants, their shares of holds, their allowlists and related-party declarations
//! (format.md section 10).

use super::row::{require, Decoded};
use crate::format::limits::{MAX_LIST_IDS, MAX_SHARES, RATIO_UNITS};
use crate::format::rows::{GrantRow, ListRow, RelationRow, SharesRow};
use crate::format::{account_flag, id16_at, u128_at, Id16, RowError, ZERO_ID};
use crate::kernel::rows::{
    is_ascending, Earmarks, Grant, GrantLife, List, RelationKey, Share, Shares,
};
use crate::kernel::state::State;

/// Size of one encoded share: account, maximum and amount paid.
const SHARE_BYTES: usize = 48;

/// Returns whether `bytes` is a valid length for a list row.
pub fn is_list_length(bytes: usize) -> bool {
    let ids = bytes.saturating_sub(ListRow::BYTES);
    ids % 16 == 0 && (1..=MAX_LIST_IDS).contains(&(ids / 16))
}

impl State {
    pub fn grant_row(&self, row: &Grant) -> [u8; GrantRow::BYTES] {
        let row = GrantRow {
            grant: row.id,
            pool_account: self.account_id(row.pool),
            grantee: self.principal_id(row.grantee),
            providers: row.earmarks.providers,
            models: row.earmarks.models,
            regions: row.earmarks.regions,
            registrar: row.registrar,
            exclusivity: row.exclusivity,
            amount: row.amount,
            cap: row.cap,
            expires_at_ns: row.expires_at_ns,
            created_at_ns: row.created_at_ns,
            ended_at_ns: row.life.ended_at_ns,
            settled_at_ns: row.life.settled_at_ns,
            ratio: row.ratio,
            priority: row.priority,
            status: row.life.status,
        };
        row.encode()
    }

    pub fn shares_row(&self, row: &Shares) -> [u8; SharesRow::BYTES] {
        let mut shares = [0; SHARE_BYTES * MAX_SHARES];
        for (place, share) in shares.chunks_exact_mut(SHARE_BYTES).zip(row.parts()) {
            place[..16].copy_from_slice(&self.account_id(share.account));
            place[16..32].copy_from_slice(&share.maximum.to_le_bytes());
            place[32..].copy_from_slice(&share.paid.to_le_bytes());
        }
        let row = SharesRow {
            hold: row.hold,
            whole: row.whole,
            // At most 4.
            share_count: row.count as u16,
            shares,
        };
        row.encode()
    }

    pub fn list_row(&self, row: &List) -> Vec<u8> {
        let head = ListRow {
            list_id: row.id,
            owner: self.principal_id(row.owner),
            // At most 256.
            id_count: row.ids.len() as u16,
        };
        [&head.encode(), row.ids.as_flattened()].concat()
    }

    pub fn relation_row(
        &self,
        (key, stated_at_ns): (&RelationKey, &u64),
    ) -> [u8; RelationRow::BYTES] {
        let [registrar, first, second] = *key;
        let row = RelationRow {
            registrar,
            first,
            second,
            stated_at_ns: *stated_at_ns,
        };
        row.encode()
    }

    pub(super) fn decode_grant(&mut self, row: &[u8]) -> Decoded {
        let row = GrantRow::decode(row)?;
        let grant = Grant {
            id: row.grant,
            account: self.find_account(row.grant)?,
            pool: self.find_account(row.pool_account)?,
            grantee: self.find_principal(row.grantee)?,
            earmarks: Earmarks {
                providers: row.providers,
                models: row.models,
                regions: row.regions,
            },
            registrar: row.registrar,
            exclusivity: row.exclusivity,
            amount: row.amount,
            cap: row.cap,
            expires_at_ns: row.expires_at_ns,
            created_at_ns: row.created_at_ns,
            ratio: row.ratio,
            priority: row.priority,
            life: GrantLife {
                status: row.status,
                ended_at_ns: row.ended_at_ns,
                settled_at_ns: row.settled_at_ns,
            },
        };
        let pool = self.accounts.get(grant.pool);
        require(
            !pool.is(account_flag::GRANT) && !pool.is(account_flag::ISSUANCE),
            "grant is funded from a grant account or an issuance account",
        )?;
        require(
            grant.created_at_ns < grant.expires_at_ns,
            "grant does not expire after its creation time",
        )?;
        require(
            grant.amount > 0 && (1..=RATIO_UNITS).contains(&grant.ratio),
            "grant has a zero amount or an invalid ratio",
        )?;
        let is_registrar = grant.registrar == ZERO_ID
            || grant.registrar != row.grantee && self.principals.find(grant.registrar).is_some();
        require(
            is_registrar,
            "grant's registrar is unknown or is the grantee",
        )?;
        require(
            (grant.life.settled_at_ns == 0 || grant.life.ended_at_ns != 0)
                && grant.is_open() == (grant.life.ended_at_ns == 0),
            "grant status is inconsistent with its timestamps",
        )?;
        self.insert_grant(grant);
        Ok(())
    }

    pub(super) fn decode_shares(&mut self, row: &[u8]) -> Decoded {
        let row = SharesRow::decode(row)?;
        let count = usize::from(row.share_count);
        let is_count = (1..=MAX_SHARES).contains(&count);
        require(is_count, "invalid share count for a hold")?;
        let (parts, unused) = row.shares.split_at(SHARE_BYTES * count);
        let is_padded = unused.iter().all(|&byte| byte == 0);
        require(is_padded, "unused share slots of a hold are not zero")?;
        let hold = self.holds.find(row.hold);
        let hold = hold.ok_or_else(|| RowError("hold not found for shares row".to_owned()))?;
        let (payer, payee) = (self.holds.get(hold).payer, self.holds.get(hold).payee);
        let unit = self.accounts.get(payer).unit;
        let mut shares = Shares::none(row.whole);
        shares.hold = row.hold;
        for part in parts.chunks_exact(SHARE_BYTES) {
            let share = Share {
                account: self.find_account(id16_at(part, 0))?,
                maximum: u128_at(part, 16),
                paid: u128_at(part, 32),
            };
            let account = self.accounts.get(share.account);
            let is_source = account.is(account_flag::GRANT) && account.unit == unit;
            require(
                is_source && share.account != payee,
                "share's account is not a grant that can fund its hold",
            )?;
            require(
                share.maximum > 0 && share.paid <= share.maximum,
                "share maximum is zero or less than the amount paid",
            )?;
            shares.push(share);
        }
        let slot = self.shares.insert(shares);
        self.holds.get_mut(hold).shares = slot;
        Ok(())
    }

    pub(super) fn decode_list(&mut self, row: &[u8]) -> Decoded {
        let (head, ids) = row.split_at(ListRow::BYTES);
        let head = ListRow::decode(head)?;
        let ids: Vec<Id16> = ids.chunks_exact(16).map(|id| id16_at(id, 0)).collect();
        require(
            usize::from(head.id_count) == ids.len(),
            "list length does not match its ID count",
        )?;
        let is_set = is_ascending(&ids) && !ids.contains(&ZERO_ID);
        require(is_set, "list IDs must be nonzero and ascending")?;
        let owner = self.find_principal(head.owner)?;
        self.insert_list(List {
            id: head.list_id,
            owner,
            ids,
        });
        Ok(())
    }

    pub(super) fn decode_relation(&mut self, row: &[u8]) -> Decoded {
        let row = RelationRow::decode(row)?;
        let key: RelationKey = [row.registrar, row.first, row.second];
        let registrar = self.find_principal(row.registrar)?;
        let (first, second) = (
            self.find_principal(row.first)?,
            self.find_principal(row.second)?,
        );
        let is_possible = key[1] < key[2] && registrar != first && registrar != second;
        require(
            is_possible,
            "relation's principals are out of order or include its registrar",
        )?;
        require(
            self.is_past(row.stated_at_ns),
            "relation timestamp is in the future",
        )?;
        self.enter_relation(key, registrar, row.stated_at_ns);
        Ok(())
    }
}
