//! The query for a deferred unit's netting state.

use crate::format::Id16;
use crate::kernel::rows::netting::figures_of;
use crate::kernel::rows::{Pair, Position, Slot};
use crate::kernel::rules::kernel::Kernel;

/// A deferred unit's rows (tables 26 to 29) and totals, as visible to one reader.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct NettingView {
    pub unit: Vec<u8>,
    pub windows: Vec<u8>,
    pub members: Vec<u8>,
    /// Net positions in the closed window: account, amount owed, amount due.
    pub closed: Vec<u8>,
    pub open: Vec<u8>,
    pub pairs: Vec<u8>,
    /// Gross and moved totals (`u128`) of the closed window, then of the open window.
    ///
    /// Only visible debts and positions count. Overall totals would reveal other members' payments.
    pub figures: Vec<u8>,
}

impl Kernel {
    /// Returns a deferred unit's netting state, or `None` if the unit is not deferred.
    ///
    /// The issuer sees everything, as does a `principal` of `None`. A member sees the windows and
    /// its own positions and debts. Anyone else sees only the unit. `account` selects the account
    /// whose debt pairs are returned.
    pub fn netting_view(
        &self,
        unit: Id16,
        principal: Option<Id16>,
        account: Option<Id16>,
    ) -> Option<NettingView> {
        let state = &self.state;
        let slot = state.units.find(unit)?;
        let row = state.netting.get(&slot)?;
        let issuer = state.principals.get(state.units.get(slot).issuer).id;
        let reader = principal.filter(|&principal| principal != issuer);
        let is_visible = |account: Slot| {
            let owner = state.accounts.get(account).owner;
            reader.is_none_or(|reader| state.principals.get(owner).id == reader)
        };
        let mut view = NettingView {
            unit: state.deferred_unit_row(unit, row).to_vec(),
            ..NettingView::default()
        };
        let mut members: Vec<_> = row.members.iter().collect();
        members.retain(|(&account, _)| is_visible(account));
        if members.is_empty() && reader.is_some() {
            return Some(view);
        }
        let mut rows: Vec<_> = members
            .into_iter()
            .map(|(&account, member)| state.member_row(account, member))
            .collect();
        rows.sort_unstable();
        view.members = rows.concat();
        view.windows = state.window_rows(unit, row).concat();
        let closed = row.closed.as_ref();
        let open = state.positions_in(row, |place| row.open.sides_of(place));
        let positions = closed.map(|closed| closed.positions.as_slice());
        view.closed = self.positions_of(positions.unwrap_or_default(), is_visible);
        view.open = self.positions_of(&open, is_visible);
        let closed = closed.map(|closed| (&closed.pairs, &closed.positions[..]));
        view.figures = [closed, Some((&row.open, &open[..]))]
            .into_iter()
            .flat_map(|window| {
                window.map_or([0; 2], |(pairs, positions)| match reader {
                    None => figures_of(pairs, positions),
                    Some(_) => window_totals_within(row.by_account(pairs), positions, is_visible),
                })
            })
            .flat_map(u128::to_le_bytes)
            .collect();
        let wanted = account.and_then(|id| state.accounts.find(id));
        if let Some(wanted) = wanted.filter(|&account| is_visible(account)) {
            let is_own = |(debtor, creditor): Pair| debtor == wanted || creditor == wanted;
            view.pairs = state.pair_rows(unit, row, is_own).concat();
        }
        Some(view)
    }

    fn positions_of(&self, positions: &[Position], is_visible: impl Fn(Slot) -> bool) -> Vec<u8> {
        let visible = positions.iter().filter(|row| is_visible(row.account));
        let entry = |row: &Position| {
            let id = &self.state.accounts.get(row.account).id;
            [&id[..], &row.owes.to_le_bytes(), &row.due.to_le_bytes()].concat()
        };
        visible.flat_map(entry).collect()
    }
}

/// Returns the gross and moved totals of the accounts that `is_within` selects.
fn window_totals_within(
    pairs: impl Iterator<Item = (Pair, u128)>,
    positions: &[Position],
    is_within: impl Fn(Slot) -> bool,
) -> [u128; 2] {
    let mut gross = 0_u128;
    for ((debtor, creditor), amount) in pairs {
        if is_within(debtor) || is_within(creditor) {
            gross = gross.saturating_add(amount);
        }
    }
    let own = positions.iter().filter(|row| is_within(row.account));
    let moved = own.fold(0_u128, |sum, row| {
        sum.saturating_add(row.owes).saturating_add(row.due)
    });
    [gross, moved]
}
