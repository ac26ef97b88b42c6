//! Rebuilds the state from its encoded rows.
//!
//! Rows come from a file or another node and are untrusted. Every field and cross-table reference
//! is validated, and order and lengths must match `encode.rs` exactly. Derived data such as
//! counters and indexes is rebuilt. No input can cause a panic.

use std::collections::{BTreeSet, VecDeque};

use super::grant::is_list_length;
use super::row::{require, Decoded, ROW_PREFIX_BYTES};
use crate::format::rows::{
    key_of, AccountRow, ChannelRow, CorrectionRow, DestinationRow, DisputeRow, HoldRow, KeyRow,
    LedgerRow, LiveIdRow, MandateRow, NameRow, PrincipalRow, ReferenceRow, UnitRow, ROW_BYTES,
};
use crate::format::{
    account_flag, table, u16_at, u32_at, Genesis, HoldStatus, KeyStatus, ReserveMode, RowError,
    Rules, Scope, ZERO_ID,
};
use crate::kernel::rows::{
    is_destination, Account, CardRetention, Channel, Citation, Correction, Dispute, Hold, Key,
    LiveId, Mandate, Name, PriceLine, Reference, Slot, Table, Unit,
};
use crate::kernel::state::State;

/// Placeholder for a unit's issuance account until that account is decoded.
const UNKNOWN: Slot = Slot::MAX;

/// Data that can only be processed after later rows have been decoded.
#[derive(Default)]
struct Pending {
    /// The end time, expiry and slot of each ended hold. Slots ascend with the holds' IDs.
    ended: Vec<(u64, u64, Slot)>,
    lines: Vec<PriceLine>,
    /// Holds that still need a terms row, and whether a quote prices each one.
    priced: VecDeque<(Slot, bool)>,
    /// The disputes that were rolled over to a later netting window, by the payment's sequence
    /// number.
    rolled: BTreeSet<u64>,
}

/// Decodes and validates a complete set of state rows.
pub fn decode(mut rows: &[u8], genesis: &Genesis) -> Result<State, RowError> {
    let mut state = State {
        card_memory: CardRetention::of(genesis),
        rules: Rules::of(genesis.rules_version).unwrap_or_default(),
        log_version: genesis.rules_version,
        ..State::default()
    };
    let mut pending = Pending::default();
    let (mut last_table, mut last_key) = (0, Vec::new());
    while !rows.is_empty() {
        let (number, content) = split_row(&mut rows)?;
        let key = key_of(number, content);
        let is_in_order = number > last_table || (number == last_table && key > last_key);
        require(is_in_order, "rows are not in ascending order")?;
        require(
            last_table != 0 || number == table::LEDGER,
            "the first row must be the ledger row",
        )?;
        if number == table::HOLD && last_table != table::HOLD {
            state.reserve_holds(rows);
        }
        (last_table, last_key) = (number, key);
        state.decode_row(number, content, &mut pending, genesis)?;
    }
    require(last_table != 0, "no rows")?;
    state.check_rules_in_force()?;
    state.finish(pending)?;
    Ok(state)
}

fn split_row<'a>(rows: &mut &'a [u8]) -> Result<(u16, &'a [u8]), RowError> {
    let cut_off = || RowError("truncated row".to_owned());
    let prefix = rows.get(..ROW_PREFIX_BYTES).ok_or_else(cut_off)?;
    let (number, length) = (u16_at(prefix, 0), u32_at(prefix, 4) as usize);
    let expected = ROW_BYTES.get(usize::from(number)).copied().unwrap_or(0);
    require(expected != 0, "unknown table number")?;
    let fits = match number {
        table::LIST => is_list_length(length),
        _ => length == expected,
    };
    require(u16_at(prefix, 2) == 0 && fits, "invalid row length")?;
    let content = rows
        .get(ROW_PREFIX_BYTES..ROW_PREFIX_BYTES + length)
        .ok_or_else(cut_off)?;
    *rows = &rows[ROW_PREFIX_BYTES + length..];
    Ok((number, content))
}

impl State {
    /// Sizes the index of holds, which grows with calls, given the rows after the first hold.
    fn reserve_holds(&mut self, rest: &[u8]) {
        let rows = rest.chunks_exact(ROW_PREFIX_BYTES + ROW_BYTES[usize::from(table::HOLD)]);
        let holds = rows.take_while(|row| u16_at(row, 0) == table::HOLD);
        self.holds = Table::with_capacity(1 + holds.count());
    }

    fn decode_row(
        &mut self,
        number: u16,
        row: &[u8],
        pending: &mut Pending,
        genesis: &Genesis,
    ) -> Decoded {
        match number {
            table::LEDGER => self.decode_ledger(row),
            table::PRINCIPAL => self.decode_principal(row),
            table::KEY => self.decode_key(row),
            table::NAME => self.decode_name(row),
            table::UNIT => self.decode_unit(row),
            table::ACCOUNT => self.decode_account(row),
            table::HOLD => self.decode_hold(row, pending),
            table::LIVE_ID => self.decode_live_id(row),
            table::REFERENCE => self.decode_reference(row),
            table::CHANNEL => self.decode_channel(row),
            table::CARD => self.decode_card(row),
            table::PRICE_LINE => self.decode_price_line(row, &mut pending.lines),
            table::QUOTE => self.decode_quote(row),
            table::TERMS => self.decode_terms(row, pending.priced.pop_front()),
            table::CORRECTION => self.decode_correction(row),
            table::DISPUTE => self.decode_dispute(row, &mut pending.rolled),
            table::MANDATE => self.decode_mandate(row),
            table::GRANT => self.decode_grant(row),
            table::SHARES => self.decode_shares(row),
            table::LIMIT => self.decode_limit(row),
            table::LINE => self.decode_line(row),
            table::MARK => self.decode_mark(row),
            table::ZONE => self.decode_zone(row, &genesis.ledger_id),
            table::LIST => self.decode_list(row),
            table::RELATION => self.decode_relation(row),
            table::DEFERRED_UNIT => self.decode_deferred_unit(row),
            table::MEMBER => self.decode_member(row),
            table::WINDOW => self.decode_window(row),
            table::PAIR => self.decode_pair(row),
            table::CLAIM => self.decode_claim(row),
            table::RECOVERY => self.decode_recovery(row),
            table::EXCHANGE => self.decode_exchange(row),
            table::RULES => self.decode_rules(row, genesis),
            table::ORDER => self.decode_order(row),
            table::ADMISSION => self.decode_admission(row),
            table::QUOTE_KEY => self.decode_quote_key(row),
            table::FORGOTTEN_KEY => self.decode_forgotten_key(row),
            table::REFERENCE_WINDOW => self.decode_reference_window(row),
            table::CHANGE_OVER => self.decode_third_version(row, genesis),
            table::NODE => self.decode_node(row),
            table::QUORUM => self.decode_quorum(row),
            table::AUTHORITY => self.decode_authority(row),
            table::MANDATED_HOLD => self.decode_mandated_hold(row),
            table::DESTINATION => self.decode_destination(row),
            table::UNIT_CONTROL => self.decode_unit_control(row),
            table::CONSENT => self.decode_consent(row),
            _ => Err(RowError("unknown table number".to_owned())),
        }
    }

    fn decode_ledger(&mut self, row: &[u8]) -> Decoded {
        let row = LedgerRow::decode(row)?;
        self.next_sequence = row.next_sequence;
        self.min_next_timestamp_ns = row.min_next_timestamp_ns;
        require(
            self.next_sequence > 0,
            "next sequence number must be at least 1",
        )
    }

    fn decode_principal(&mut self, row: &[u8]) -> Decoded {
        let row = PrincipalRow::decode(row)?;
        require(row.principal != ZERO_ID, "principal ID is zero")?;
        self.insert_principal(row.principal, row.principal_type, row.registered_at);
        Ok(())
    }

    fn decode_key(&mut self, row: &[u8]) -> Decoded {
        let row = KeyRow::decode(row)?;
        let key = Key {
            key: row.key,
            principal: self.find_principal(row.principal)?,
            scope: row.scope,
            revoked: row.status == KeyStatus::Revoked,
            is_confined: row.is_confined,
            registered_at: row.registered_at,
            until_ns: row.until_ns,
            revoked_at: row.revoked_at,
            line: Slot::MAX,
            parent: Slot::MAX,
        };
        require(
            key.revoked == (key.revoked_at != 0),
            "key status is inconsistent with its revocation time",
        )?;
        self.insert_key(key);
        Ok(())
    }

    fn decode_name(&mut self, row: &[u8]) -> Decoded {
        let row = NameRow::decode(row)?;
        let name = Name {
            id: row.name,
            owner: self.find_principal(row.owner)?,
            kind: row.name_kind,
            length: row.length,
            text_hash: row.text_hash,
        };
        require(
            (1..=256).contains(&name.length),
            "name length must be 1 to 256",
        )?;
        let text = (name.owner, name.kind, name.text_hash);
        require(!self.name_texts.contains(&text), "duplicate name")?;
        self.insert_name(name);
        Ok(())
    }

    /// Decodes a unit. Its issuance account is linked when that account is decoded.
    fn decode_unit(&mut self, row: &[u8]) -> Decoded {
        let row = UnitRow::decode(row)?;
        let unit = Unit {
            id: row.unit,
            issuer: self.find_principal(row.issuer)?,
            symbol: row.symbol,
            exponent: row.exponent,
            account: UNKNOWN,
            ..Unit::default()
        };
        require(unit.exponent <= 18, "unit exponent exceeds 18")?;
        require(
            !self.symbols.contains_key(&unit.symbol),
            "duplicate unit symbol",
        )?;
        let slot = self.units.insert(unit);
        self.symbols.insert(unit.symbol, slot);
        Ok(())
    }

    fn decode_account(&mut self, row: &[u8]) -> Decoded {
        let row = AccountRow::decode(row)?;
        let owner = self.find_principal(row.owner)?;
        let unit = self.find_unit(row.unit)?;
        let is_known = row.flags & !account_flag::ALL == 0;
        require(is_known, "unknown account flags")?;
        let is_issuance = row.flags & account_flag::ISSUANCE != 0;
        require(
            row.credit_limit == 0 || !is_issuance,
            "issuance account has a credit limit",
        )?;
        require(
            row.credits_posted.checked_add(row.credit_limit).is_some(),
            "posted credits plus credit limit overflow u128",
        )?;
        let issuing = *self.units.get(unit);
        require(
            is_issuance == (issuing.id == row.account) && (!is_issuance || issuing.issuer == owner),
            "issuance account does not match its unit",
        )?;
        let slot = self.insert_account(row.account, owner, unit, row.flags);
        if is_issuance {
            self.units.get_mut(unit).account = slot;
        }
        let account: &mut Account = self.accounts.get_mut(slot);
        account.debits_pending = row.debits_pending;
        account.debits_posted = row.debits_posted;
        account.credits_pending = row.credits_pending;
        account.credits_posted = row.credits_posted;
        account.credit_limit = row.credit_limit;
        let granted = account.credit_granted();
        self.change_credit_granted(unit, 0, granted);
        Ok(())
    }

    fn decode_hold(&mut self, row: &[u8], pending: &mut Pending) -> Decoded {
        let row = HoldRow::decode(row)?;
        let hold = Hold {
            id: row.hold,
            payer: self.find_account(row.payer_account)?,
            payee: self.find_account(row.payee_account)?,
            maximum: row.maximum,
            captured: row.captured,
            expires_at_ns: row.expires_at_ns,
            status: row.status,
            is_taken: row.is_taken,
            ended_at_ns: row.ended_at_ns,
            created_at_ns: row.created_at_ns,
            terms: Slot::MAX,
            destination: Slot::MAX,
            shares: Slot::MAX,
        };
        self.require_reservable_pair(hold.payer, hold.payee)?;
        require(
            hold.created_at_ns < hold.expires_at_ns,
            "hold does not expire after its creation time",
        )?;
        require(
            hold.captured <= hold.maximum && hold.maximum > 0,
            "hold maximum is zero or less than the captured amount",
        )?;
        let is_open = hold.status == HoldStatus::Open;
        require(
            is_open == (hold.ended_at_ns == 0),
            "hold status is inconsistent with its end time",
        )?;
        let slot = self.holds.insert(hold);
        if is_open {
            self.enter_open_hold(slot);
        } else {
            pending
                .ended
                .push((hold.ended_at_ns, hold.expires_at_ns, slot));
        }
        if row.mode != ReserveMode::Flat {
            let is_quote = row.mode == ReserveMode::Quote;
            pending.priced.push_back((slot, is_quote));
        }
        Ok(())
    }

    fn decode_channel(&mut self, row: &[u8]) -> Decoded {
        let row = ChannelRow::decode(row)?;
        let channel = Channel {
            id: row.channel,
            payer: self.find_account(row.payer_account)?,
            payee: self.find_account(row.payee_account)?,
            key: row.key,
            deposit: row.deposit,
            paid: row.paid,
            highest: row.highest,
            challenge_ns: row.challenge_ns,
            closes_at_ns: row.closes_at_ns,
            status: row.status,
            ended_at_ns: row.ended_at_ns,
        };
        self.require_reservable_pair(channel.payer, channel.payee)?;
        let payer = self.accounts.get(channel.payer).owner;
        let key = self.keys.find_row(channel.key);
        // The key may have been pruned.
        require(
            key.is_none_or(|key| key.principal == payer && key.scope == Scope::Channel),
            "channel key is not a CHANNEL key of the payer",
        )?;
        require(
            channel.deposit > 0 && channel.paid <= channel.deposit,
            "channel deposit is zero or less than the amount paid",
        )?;
        // Status and timestamps are validated by the final invariant check.
        self.insert_channel(channel);
        Ok(())
    }

    fn decode_destination(&mut self, row: &[u8]) -> Decoded {
        let row = DestinationRow::decode(row)?;
        let missing = || RowError("hold not found for cross-ledger destination".to_owned());
        let slot = self.holds.find(row.hold).ok_or_else(missing)?;
        let hold = self.holds.get(slot);
        let is_plain = hold.terms == Slot::MAX && hold.shares == Slot::MAX;
        let is_captured = hold.status == HoldStatus::Captured;
        require(
            self.rules.holds_cross && is_plain && is_destination(&row.destination),
            "cross-ledger destination is invalid or not allowed for its hold",
        )?;
        require(
            is_captured || row.delivered == 0,
            "destination has a delivered amount, but its hold is not captured",
        )?;
        self.holds.get_mut(slot).destination = self.destinations.insert(row);
        Ok(())
    }

    fn decode_live_id(&mut self, row: &[u8]) -> Decoded {
        let row = LiveIdRow::decode(row)?;
        let live = LiveId {
            first_sequence: row.first_sequence,
            principal: self.find_principal(row.principal)?,
            record_count: row.record_count,
            block_timestamp_ns: row.block_timestamp_ns,
            envelope_id: row.envelope_id,
            header_digest: row.header_digest,
        };
        let key = (live.principal, live.envelope_id);
        require(
            self.live_ids.find(key).is_none(),
            "duplicate live envelope ID",
        )?;
        self.insert_live_id(live);
        Ok(())
    }

    fn decode_reference(&mut self, row: &[u8]) -> Decoded {
        let row = ReferenceRow::decode(row)?;
        let reference = Reference {
            sequence: row.sequence_number,
            principal: self.find_principal(row.principal)?,
            group: row.group,
            reference: row.reference.to_le_bytes(),
            timestamp_ns: row.timestamp_ns,
        };
        let key = (reference.principal, reference.group, reference.reference);
        require(self.references.find(key).is_none(), "duplicate reference")?;
        self.insert_reference(reference);
        Ok(())
    }

    fn require_cited(&self, cited: &Citation) -> Decoded {
        require(cited.sequence > 0, "cited sequence number is zero")?;
        self.require_reservable_pair(cited.payer, cited.payee)
    }

    fn decode_correction(&mut self, row: &[u8]) -> Decoded {
        let row = CorrectionRow::decode(row)?;
        let cited = Citation {
            sequence: row.cited,
            timestamp_ns: row.cited_at_ns,
            payer: self.find_account(row.payer_account)?,
            payee: self.find_account(row.payee_account)?,
            amount: row.amount,
        };
        self.require_cited(&cited)?;
        require(row.corrected > 0, "corrected amount is zero")?;
        self.enter_correction(Correction {
            cited,
            corrected: row.corrected,
        });
        Ok(())
    }

    fn decode_dispute(&mut self, row: &[u8], rolled: &mut BTreeSet<u64>) -> Decoded {
        let row = DisputeRow::decode(row)?;
        let cited = Citation {
            sequence: row.cited,
            timestamp_ns: row.cited_at_ns,
            payer: self.find_account(row.payer_account)?,
            payee: self.find_account(row.payee_account)?,
            amount: row.amount,
        };
        self.require_cited(&cited)?;
        if row.rolled {
            rolled.insert(row.cited);
        }
        let dispute = Dispute {
            cited,
            disputed: row.disputed,
            accepted: row.accepted,
            deadline_ns: row.deadline_ns,
            opened_at_ns: row.opened_at_ns,
            answered_at_ns: row.answered_at_ns,
            reason: row.reason,
            status: row.status,
            is_repeated: row.repeated,
        };
        self.enter_dispute(dispute, 0);
        Ok(())
    }

    fn decode_mandate(&mut self, row: &[u8]) -> Decoded {
        let row = MandateRow::decode(row)?;
        let mandate = Mandate {
            id: row.mandate,
            payer: self.find_account(row.payer_account)?,
            payee: self.find_principal(row.payee)?,
            card: row.card,
            cap: row.cap,
            cap_each: row.cap_each,
            used: row.used,
            expires_at_ns: row.expires_at_ns,
            created_at_ns: row.created_at_ns,
            ended_at_ns: row.ended_at_ns,
        };
        let payer = self.accounts.get(mandate.payer);
        let is_issuance = payer.is(account_flag::ISSUANCE);
        require(!is_issuance, "mandate's payer is an issuance account")?;
        // Amounts and timestamps are validated by the final invariant check.
        self.insert_mandate(mandate);
        Ok(())
    }

    fn finish(&mut self, pending: Pending) -> Decoded {
        let Pending {
            mut ended,
            lines,
            priced,
            rolled,
        } = pending;
        self.finish_price_lines(lines)?;
        require(priced.is_empty(), "priced hold is missing its terms")?;
        let without_account = self.units.rows().any(|unit| unit.account == UNKNOWN);
        require(!without_account, "unit is missing its issuance account")?;
        ended.sort_unstable();
        self.ended = ended.iter().map(|&(_, _, slot)| slot).collect();
        self.finish_netting(&rolled)?;
        let problems = self.verify_invariants();
        match problems.into_iter().next() {
            Some(problem) => Err(RowError(problem)),
            None => Ok(()),
        }
    }
}
