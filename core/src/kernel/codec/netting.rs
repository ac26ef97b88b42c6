//! Row codec for netting: tables 26 to 29 and 35 (format.md section 10).

use std::collections::BTreeSet;
use std::sync::OnceLock;

use super::row::{require, write_row, Decoded};
use crate::format::limits::{MAX_DEBIT, MAX_MEMBERS};
use crate::format::rows::{AdmissionRow, DeferredUnitRow, MemberRow, PairRow, WindowRow};
use crate::format::{table, Id16, MemberStatus, RowError, WindowStatus};
use crate::kernel::rows::{ClosedWindow, Member, Netting, Pair, Pairs, SettledWindow, Side, Slot};
use crate::kernel::state::State;

fn wrong(why: &str) -> RowError {
    RowError(why.to_owned())
}

impl State {
    /// Returns the netting state of each deferred unit, sorted by unit ID.
    fn sorted_netting(&self) -> Vec<(Id16, &Netting)> {
        let units = self.netting.iter();
        let mut units: Vec<_> = units
            .map(|(&unit, netting)| (self.units.get(unit).id, netting))
            .collect();
        units.sort_unstable_by_key(|&(id, _)| id);
        units
    }

    pub fn deferred_unit_row(&self, unit: Id16, row: &Netting) -> [u8; DeferredUnitRow::BYTES] {
        let row = DeferredUnitRow {
            unit,
            settlement_unit: self.unit_id(row.settlement),
            open_window: row.open_window,
            opened_at: row.opened_at,
        };
        row.encode()
    }

    pub fn member_row(&self, account: Slot, row: &Member) -> [u8; MemberRow::BYTES] {
        let row = MemberRow {
            account: self.account_id(account),
            settlement_account: self.account_id(row.settlement),
            maximum_debit: row.maximum,
            status: if row.has_failed {
                MemberStatus::Failed
            } else {
                MemberStatus::Joined
            },
        };
        row.encode()
    }

    /// Encodes a unit's settled netting windows, followed by the window awaiting settlement, if
    /// any.
    pub fn window_rows(&self, unit: Id16, row: &Netting) -> Vec<[u8; WindowRow::BYTES]> {
        let settled = row.settled.iter().map(|window| WindowRow {
            unit,
            window: window.number,
            status: WindowStatus::Settled,
            closed_at_ns: window.closed_at_ns,
            settled_at_ns: window.settled_at_ns,
            gross: window.gross,
            moved: window.moved,
        });
        let closed = row.closed.iter().map(|window| WindowRow {
            unit,
            window: row.open_window - 1,
            status: WindowStatus::Closed,
            closed_at_ns: window.closed_at_ns,
            settled_at_ns: 0,
            gross: 0,
            moved: 0,
        });
        settled.chain(closed).map(|row| row.encode()).collect()
    }

    /// Encodes the debts between pairs of a unit's accounts, in key order, for the pairs that
    /// `wanted` selects.
    pub fn pair_rows(
        &self,
        unit: Id16,
        row: &Netting,
        wanted: impl Fn(Pair) -> bool,
    ) -> Vec<[u8; PairRow::BYTES]> {
        let closed = row.closed.iter();
        let closed = closed.flat_map(|closed| row.by_account(&closed.pairs));
        let closed = closed.map(|(pair, amount)| (row.open_window - 1, pair, amount));
        let open = row.by_account(&row.open);
        let open = open.map(|(pair, amount)| (row.open_window, pair, amount));
        let mut rows: Vec<_> = closed
            .chain(open)
            .filter(|&(_, pair, _)| wanted(pair))
            .map(|(window, (debtor, creditor), amount)| {
                let id = |slot| self.accounts.get(slot).id;
                (window, id(debtor), id(creditor), amount)
            })
            .collect();
        rows.sort_unstable();
        let write = |(window, debtor_account, creditor_account, amount)| {
            let row = PairRow {
                unit,
                window,
                debtor_account,
                creditor_account,
                amount,
            };
            row.encode()
        };
        rows.into_iter().map(write).collect()
    }

    pub fn write_netting(&self, sink: &mut impl FnMut(&[u8])) {
        let units = self.sorted_netting();
        for &(id, row) in &units {
            write_row(sink, table::DEFERRED_UNIT, &self.deferred_unit_row(id, row));
        }
        let members = units.iter().flat_map(|(_, row)| &row.members);
        let mut members: Vec<_> = members
            .map(|(&slot, member)| self.member_row(slot, member))
            .collect();
        members.sort_unstable();
        for row in &members {
            write_row(sink, table::MEMBER, row);
        }
        for &(id, row) in &units {
            for window in self.window_rows(id, row) {
                write_row(sink, table::WINDOW, &window);
            }
        }
        for &(id, row) in &units {
            for pair in self.pair_rows(id, row, |_| true) {
                write_row(sink, table::PAIR, &pair);
            }
        }
    }

    pub fn write_admissions(&self, sink: &mut impl FnMut(&[u8])) {
        for (&account, &maximum_debit) in self.admissions.iter() {
            let row = AdmissionRow {
                account,
                maximum_debit,
            };
            write_row(sink, table::ADMISSION, &row.encode());
        }
    }

    /// Returns the row counts of the deferred unit, member, window and pair tables.
    pub fn netting_counts(&self) -> [usize; 4] {
        let mut counts = [self.netting.len(), 0, 0, 0];
        for row in self.netting.values() {
            let closed = row.closed.as_ref();
            counts[1] += row.members.len();
            counts[2] += row.settled.len() + usize::from(closed.is_some());
            counts[3] += row.open.len() + closed.map_or(0, |closed| closed.pairs.len());
        }
        counts
    }

    fn find_netting(&mut self, unit: Slot) -> Result<&mut Netting, RowError> {
        let netting = self.netting.get_mut(&unit);
        netting.ok_or_else(|| wrong("netting row refers to a unit that is not deferred"))
    }

    pub fn decode_deferred_unit(&mut self, row: &[u8]) -> Decoded {
        let row = DeferredUnitRow::decode(row)?;
        let (unit, settlement) = (
            self.find_unit(row.unit)?,
            self.find_unit(row.settlement_unit)?,
        );
        let netting = Netting::new(settlement, row.open_window, row.opened_at);
        let exponent = |slot| self.units.get(slot).exponent;
        require(
            unit != settlement && exponent(unit) == exponent(settlement),
            "settlement unit must be a different unit with the same exponent",
        )?;
        require(
            netting.open_window > 0 && netting.open_window < u64::MAX && netting.opened_at > 0,
            "invalid open window number or opening sequence number",
        )?;
        self.netting.insert(unit, netting);
        Ok(())
    }

    pub fn decode_member(&mut self, row: &[u8]) -> Decoded {
        let row = MemberRow::decode(row)?;
        let slot = self.find_account(row.account)?;
        let settlement = self.find_account(row.settlement_account)?;
        let unit = self.accounts.get(slot).unit;
        let netting = self.find_netting(unit)?;
        require(
            netting.members.len() < MAX_MEMBERS,
            "deferred unit has too many members",
        )?;
        let member = Member {
            settlement,
            maximum: row.maximum_debit,
            has_failed: row.status == MemberStatus::Failed,
            place: netting.free_place(),
        };
        require(
            member.maximum <= MAX_DEBIT && (!member.has_failed || member.maximum == 0),
            "invalid maximum debit for a netting member",
        )?;
        netting.set_member(slot, Some(member));
        Ok(())
    }

    pub fn decode_admission(&mut self, row: &[u8]) -> Decoded {
        let row = AdmissionRow::decode(row)?;
        let account = self.find_account(row.account)?;
        let unit = self.accounts.get(account).unit;
        self.find_netting(unit)?;
        self.admissions.insert(row.account, row.maximum_debit);
        Ok(())
    }

    pub fn decode_window(&mut self, row: &[u8]) -> Decoded {
        let row = WindowRow::decode(row)?;
        let number = row.window;
        let unit = self.find_unit(row.unit)?;
        let netting = self.find_netting(unit)?;
        require(
            number > 0 && number < netting.open_window && netting.closed.is_none(),
            "netting window is out of order",
        )?;
        if row.status == WindowStatus::Settled {
            netting.settled.push_back(SettledWindow {
                number,
                closed_at_ns: row.closed_at_ns,
                settled_at_ns: row.settled_at_ns,
                gross: row.gross,
                moved: row.moved,
            });
            return Ok(());
        }
        let is_unsettled = row.settled_at_ns == 0 && row.gross == 0 && row.moved == 0;
        require(is_unsettled, "unsettled netting window has settlement data")?;
        require(
            number + 1 == netting.open_window,
            "closed netting window does not directly precede the open one",
        )?;
        netting.closed = Some(ClosedWindow {
            closed_at_ns: row.closed_at_ns,
            pairs: Pairs::default(),
            positions: Vec::new(),
            positions_hash: OnceLock::new(),
        });
        Ok(())
    }

    pub fn decode_pair(&mut self, row: &[u8]) -> Decoded {
        let row = PairRow::decode(row)?;
        let pair = (
            self.find_account(row.debtor_account)?,
            self.find_account(row.creditor_account)?,
        );
        let unit = self.find_unit(row.unit)?;
        let netting = self.find_netting(unit)?;
        let side = match (row.window, &netting.closed) {
            (number, _) if number == netting.open_window => Side::Open,
            (number, Some(_)) if number + 1 == netting.open_window => Side::Closed,
            _ => {
                return Err(wrong(
                    "debt pair belongs to neither the open nor the closed window",
                ))
            }
        };
        require(row.amount > 0, "debt pair has a zero amount")?;
        let place = |account| netting.members.get(&account).map(|member| member.place);
        let (Some(debtor), Some(creditor)) = (place(pair.0), place(pair.1)) else {
            return Err(wrong(
                "debt pair refers to an account that is not a netting member",
            ));
        };
        let pairs = netting.pairs_mut(side);
        let has_room = pairs.has_room(debtor, creditor, row.amount);
        require(has_room, "sum of debt pairs overflows u128")?;
        pairs.set(debtor, creditor, row.amount);
        Ok(())
    }

    /// Validates the decoded netting state and rebuilds positions and dispute indexes.
    ///
    /// Totals are validated here, before any other code adds them up.
    pub fn finish_netting(&mut self, rolled: &BTreeSet<u64>) -> Decoded {
        let units: Vec<Slot> = self.netting.keys().copied().collect();
        for unit in units {
            let netting = self.netting_of(unit);
            require(
                self.do_sums_fit(netting),
                "sum of debt pairs exceeds an account's posted totals",
            )?;
            let Some(closed) = &netting.closed else {
                continue;
            };
            let positions = self.positions_in(netting, |place| closed.pairs.sides_of(place));
            self.rewrite_positions(unit, positions);
        }
        let disputes = std::mem::take(&mut self.disputes);
        for (sequence, dispute) in disputes.iter() {
            // Window 1 stands in for any window before the open one.
            let since = u64::from(rolled.contains(sequence));
            if let Some(netting) = self.netting_for(dispute) {
                let is_debt = netting.can_wait_for(dispute) || !netting.waits_for(dispute, since);
                require(
                    is_debt,
                    "debt not found for a dispute that is waiting for netting",
                )?;
                if let Some(wait) = netting.wait(dispute, since) {
                    netting.waiting.enter(dispute, wait);
                }
            }
            let is_marked = self.is_rolled(dispute) == (since > 0);
            require(
                is_marked,
                "dispute is marked as rolled over but is not waiting for netting",
            )?;
        }
        self.disputes = disputes;
        Ok(())
    }

    /// Returns whether each netting member owes at most its posted debits and is owed at most its
    /// posted credits.
    fn do_sums_fit(&self, netting: &Netting) -> bool {
        let closed = netting.closed.as_ref().map(|closed| &closed.pairs);
        netting.members.iter().all(|(&slot, member)| {
            let account = self.accounts.get(slot);
            let (debts, dues) = netting.open.sides_of(member.place);
            let rolled = closed.map_or((0, 0), |pairs| pairs.sides_of(member.place));
            let fits = |sum: Option<u128>, column| sum.is_some_and(|sum| sum <= column);
            fits(debts.checked_add(rolled.0), account.debits_posted)
                && fits(dues.checked_add(rolled.1), account.credits_posted)
        })
    }
}
