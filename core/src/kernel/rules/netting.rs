//! Rules for netting a deferred unit: JOIN, WINDOW_CLOSE, SETTLE and FAIL.

use sha2::{Digest, Sha256};

use super::effect::{Cause, Effects};
use super::input::{
    check_credit_room, check_funds, check_open_account, check_room, check_usable, require, Input,
    Outcome,
};
use super::unit::own_unit as own_issued_unit;
use crate::format::limits::{MAX_DEBIT, MAX_MEMBERS, MAX_NETTED, POSITIONS_PREFIX};
use crate::format::records::{Fail, Join, Settle, WindowClose};
use crate::format::{account_flag, signed_by, Code, Hash32, Id16, Scopes};
use crate::kernel::rows::netting::figures_of;
use crate::kernel::rows::{
    difference, sum, ClosedWindow, Member, Netting, Pin, Place, Position, Rest, SettledWindow, Slot,
};
use crate::kernel::state::State;

/// Executes JOIN, which makes an account a netting member or updates its terms.
pub fn join(state: &mut State, input: &Input<'_>) -> Outcome {
    let Join {
        account: account_id,
        settlement_account: settlement_id,
        maximum_debit: maximum,
    } = input.read()?;
    require(maximum <= MAX_DEBIT, Code::BadField)?;
    require(account_id != settlement_id, Code::SelfTransfer)?;
    input.check_signer(state, &signed_by::JOIN)?;
    let slot = input.own_account(state, account_id, Code::AccountNotFound)?;
    let settlement_slot = input.own_account(state, settlement_id, Code::AccountNotFound)?;
    let account = *state.accounts.get(slot);
    require(!account.is(account_flag::ISSUANCE), Code::IssuanceAccount)?;
    require(!account.is(account_flag::CLOSED), Code::AccountClosed)?;
    let netting = state.netting.get(&account.unit);
    let netting = netting.ok_or(Code::UnitNotDeferred)?;
    let settlement = state.accounts.get(settlement_slot);
    check_usable(settlement)?;
    require(settlement.unit == netting.settlement, Code::UnitMismatch)?;
    let mut members = netting.members.iter();
    let is_taken =
        members.any(|(&other, member)| other != slot && member.settlement == settlement_slot);
    require(!is_taken, Code::SettlementTaken)?;
    let before = netting.members.get(&slot);
    let has_failed = before.is_some_and(|member| member.has_failed);
    let is_even = account.credits_posted >= account.debits_posted;
    require(!has_failed || is_even, Code::MemberFailed)?;
    let through = before.map_or(slot, |member| member.settlement);
    let flags = account.flags | state.accounts.get(through).flags;
    let stays = state.rules.suspension_keeps && flags & account_flag::SUSPENDED != 0;
    require(!stays, Code::AccountFrozen)?;
    if state.rules.issuers_admit {
        let highest = state.admissions.get(&account.id).ok_or(Code::NotAdmitted)?;
        require(maximum <= *highest, Code::NotAdmitted)?;
    }
    let has_room = before.is_some() || netting.members.len() < MAX_MEMBERS;
    require(has_room, Code::CapExceeded)?;
    require(account.use_of_credit() <= maximum, Code::CreditInUse)?;
    check_room(account.credits_posted, maximum)?;

    let member = Member {
        settlement: settlement_slot,
        maximum,
        has_failed: false,
        place: before.map_or_else(|| netting.free_place(), |member| member.place),
    };
    state.account_mut(slot).credit_limit = maximum;
    state.put_member(account.unit, slot, Some(member));
    Ok(())
}

/// Executes WINDOW_CLOSE, which closes the open netting window and reserves each member's net
/// position.
pub fn window_close(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let WindowClose { unit, window } = input.read()?;
    require(window != 0, Code::BadField)?;
    let unit = own_deferred_unit(state, input, unit, &signed_by::WINDOW_CLOSE)?;
    let netting = state.netting_of(unit);
    let is_due = window == netting.open_window && netting.closed.is_none();
    require(is_due, Code::WindowState)?;
    use_up(state, unit, netting.waiting.len())?;
    let cut = state.cut(unit, input.t);
    let netting = state.netting_of(unit);
    let positions = state.positions_in(netting, |place| cut.closed.sides_of(place));
    check_can_pin(state, &positions, &[])?;

    state.cut_off(unit, (input.sequence, input.t), cut);
    replace_reserved_positions(state, unit, &positions, &[]);
    let why = (Cause::Position, input.index);
    note_pins(state, effects, why, unit, &positions);
    state.set_positions(unit, positions);
    Ok(())
}

/// Executes SETTLE, which pays the closed window's net positions.
pub fn settle(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let Settle {
        unit,
        window,
        positions_hash: asked,
    } = input.read()?;
    require(window != 0, Code::BadField)?;
    let unit = own_deferred_unit(state, input, unit, &signed_by::SETTLE)?;
    let netting = state.netting_of(unit);
    let closed = closed_window(netting, window)?;
    let hash = || positions_hash(state, input, (unit, window), &closed.positions);
    let is_expected = asked == *closed.positions_hash.get_or_init(hash);
    require(is_expected, Code::PositionsMismatch)?;
    use_up(state, unit, 0)?;
    let netting = state.netting_of(unit);
    let closed = closed_window(netting, window)?;
    for (place, position) in (0_u32..).zip(&closed.positions) {
        let outcome = check_can_settle(state, netting, position);
        // The detail is the index of the member that cannot settle.
        outcome.inspect_err(|_| input.detail.set(place))?;
    }

    let positions = closed.positions.clone();
    let [gross, moved] = figures_of(&closed.pairs, &positions);
    let settled = SettledWindow {
        number: window,
        closed_at_ns: closed.closed_at_ns,
        settled_at_ns: input.t,
        gross,
        moved,
    };
    note_payments(state, effects, input, unit, &positions);
    pay(state, unit, &positions);
    state.end_window(unit, settled);
    Ok(())
}

/// Executes FAIL, which moves a defaulting member's debts to the open window.
///
/// Members that would then owe more than their signed maximum are excluded from the closed window
/// too.
pub fn fail(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let Fail {
        unit,
        window,
        account,
    } = input.read()?;
    require(window != 0, Code::BadField)?;
    let unit = own_unit(state, input, unit, &signed_by::FAIL)?;
    let slot = state.accounts.find(account);
    let slot = slot.filter(|&slot| state.accounts.get(slot).unit == unit);
    let slot = slot.ok_or(Code::AccountNotFound)?;
    let netting = state.netting.get(&unit).ok_or(Code::UnitNotDeferred)?;
    let member = *netting.members.get(&slot).ok_or(Code::NotAMember)?;
    let closed = closed_window(netting, window)?;
    let mut positions = closed.positions.iter();
    let own = positions.find(|position| position.account == slot);
    let is_in_the_way =
        own.is_some_and(|position| check_can_settle(state, netting, position).is_err());
    require(is_in_the_way, Code::MemberCanPay)?;
    use_up(state, unit, 0)?;
    let netting = state.netting_of(unit);
    let closed = closed_window(netting, window)?;
    let before = closed.positions.clone();
    let rest = without(state, netting, closed, member.place);
    let after = state.positions_in(netting, |place| rest.sides_of(place));
    check_can_pin(state, &after, &before)?;

    state.roll_over(unit, &rest.gone);
    replace_reserved_positions(state, unit, &after, &before);
    note_pins(state, effects, (Cause::Release, input.index), unit, &before);
    note_pins(state, effects, (Cause::Position, input.index), unit, &after);
    state.set_positions(unit, after);
    let account = state.account_mut(slot);
    account.credit_limit = account.use_of_credit();
    let failed = Member {
        maximum: 0,
        has_failed: true,
        ..member
    };
    state.put_member(unit, slot, Some(failed));
    Ok(())
}

/// Excludes a defaulting member from settlement, along with any member whose net debit then exceeds
/// its maximum.
fn without(state: &State, netting: &Netting, closed: &ClosedWindow, failed: Place) -> Rest {
    let members = netting.members.values().map(|member| {
        let (debts, dues) = closed.pairs.sides_of(member.place);
        let most = if state.rules.debts_stay_signed {
            member.maximum.max(debts.saturating_sub(dues))
        } else {
            u128::MAX
        };
        (member.place, most)
    });
    closed.pairs.without(failed, &members.collect::<Vec<_>>())
}

/// Checks the signing key and looks up a unit whose issuer must be the signer's principal.
fn own_unit(state: &State, input: &Input<'_>, id: Id16, signers: &Scopes) -> Result<Slot, Code> {
    input.check_signer(state, signers)?;
    own_issued_unit(state, input, id)
}

fn own_deferred_unit(
    state: &State,
    input: &Input<'_>,
    id: Id16,
    signers: &Scopes,
) -> Result<Slot, Code> {
    let unit = own_unit(state, input, id, signers)?;
    require(state.netting.contains_key(&unit), Code::UnitNotDeferred)?;
    Ok(unit)
}

/// Counts the members and disputes that a netting record processes against the issuer's per-block
/// limit.
///
/// Fails if earlier records have used up the budget. The charge stands even if the envelope is
/// rolled back.
fn use_up(state: &mut State, unit: Slot, dispute_count: usize) -> Outcome {
    let count = state.netting_of(unit).members.len() + dispute_count;
    let used = state.netted.entry(state.units.get(unit).issuer);
    let used = used.or_default();
    let has_room = *used < MAX_NETTED || !state.rules.netting_is_bounded;
    require(has_room, Code::NettingFull)?;
    *used += count;
    Ok(())
}

fn closed_window(netting: &Netting, number: u64) -> Result<&ClosedWindow, Code> {
    let closed = netting.closed.as_ref().ok_or(Code::WindowState)?;
    let is_closed = number.checked_add(1) == Some(netting.open_window);
    require(is_closed, Code::WindowState)?;
    Ok(closed)
}

/// Returns (amount it owes, amount it is owed) for each netting member, by its index in the debt
/// matrix.
fn by_place(positions: &[Position]) -> Vec<(u128, u128)> {
    let mut sides = vec![(0, 0); usize::from(Place::MAX) + 1];
    for position in positions {
        sides[usize::from(position.place)] = (position.owes, position.due);
    }
    sides
}

/// Checks that reserving `positions` in place of `instead_of` would not overflow.
fn check_can_pin(state: &State, positions: &[Position], instead_of: &[Position]) -> Outcome {
    let before = by_place(instead_of);
    for position in positions {
        let account = state.accounts.get(position.account);
        let (owed, was_due) = before[usize::from(position.place)];
        let pending = account.debits_pending - was_due;
        check_room(account.credits_pending - owed, position.owes)?;
        check_room(pending, position.due)?;
        check_room(pending + position.due, account.debits_posted)?;
    }
    Ok(())
}

/// Releases the funds reserved for the net positions `instead_of`, and reserves funds for
/// `positions`.
///
/// If holds have already reserved an amount that is due, the credit limit grows to cover it until
/// the next SETTLE.
fn replace_reserved_positions(
    state: &mut State,
    unit: Slot,
    positions: &[Position],
    instead_of: &[Position],
) {
    let (before, after) = (by_place(instead_of), by_place(positions));
    for (slot, member) in members_of(state, unit) {
        let at = usize::from(member.place);
        let ((owed, was_due), (owes, due)) = (before[at], after[at]);
        if (owed, was_due, owes, due) == (0, 0, 0, 0) {
            continue;
        }
        let account = state.account_mut(slot);
        let debits = difference(
            account.debits_pending,
            was_due,
            "reserved net position is missing from debits_pending",
        );
        account.debits_pending = sum(debits, due, "debits_pending overflows u128");
        let credits = difference(
            account.credits_pending,
            owed,
            "reserved net position is missing from credits_pending",
        );
        account.credits_pending = sum(credits, owes, "credits_pending overflows u128");
        account.credit_limit = account.credit_limit.max(account.use_of_credit());
    }
}

fn members_of(state: &State, unit: Slot) -> Vec<(Slot, Member)> {
    let members = state.netting_of(unit).members.iter();
    members.map(|(&slot, &member)| (slot, member)).collect()
}

/// Returns the hash of a window's net positions, which a SETTLE must match.
fn positions_hash(
    state: &State,
    input: &Input<'_>,
    (unit, window): (Slot, u64),
    positions: &[Position],
) -> Hash32 {
    let mut hash = Sha256::new()
        .chain_update(POSITIONS_PREFIX)
        .chain_update(input.genesis.ledger_id)
        .chain_update(state.units.get(unit).id)
        .chain_update(window.to_le_bytes());
    for position in positions {
        hash.update(state.accounts.get(position.account).id);
        hash.update(position.owes.to_le_bytes());
        hash.update(position.due.to_le_bytes());
    }
    hash.finalize().into()
}

/// Checks that a member can pay or receive its net position.
///
/// A frozen account can still receive, because freezing only blocks outgoing funds.
fn check_can_settle(state: &State, netting: &Netting, position: &Position) -> Outcome {
    let account = state.accounts.get(position.account);
    let member = &netting.members[&position.account];
    let settlement = state.accounts.get(member.settlement);
    if position.owes > 0 {
        check_open_account(settlement)?;
        check_funds(settlement, position.owes)?;
        check_credit_room(account, position.owes)
    } else {
        require(!settlement.is(account_flag::CLOSED), Code::AccountClosed)?;
        check_credit_room(settlement, position.due)
    }
}

/// Matches net debtors with net creditors in order, as (debtor, creditor, amount).
fn payments(positions: &[Position]) -> Vec<(Slot, Slot, u128)> {
    let mut made = Vec::new();
    let mut debts = positions
        .iter()
        .copied()
        .filter(|position| position.owes > 0);
    let mut claims = positions
        .iter()
        .copied()
        .filter(|position| position.due > 0);
    let (mut debt, mut claim) = (debts.next(), claims.next());
    while let (Some(owing), Some(owed)) = (&mut debt, &mut claim) {
        let amount = owing.owes.min(owed.due);
        made.push((owing.account, owed.account, amount));
        owing.owes -= amount;
        owed.due -= amount;
        if owing.owes == 0 {
            debt = debts.next();
        }
        if owed.due == 0 {
            claim = claims.next();
        }
    }
    made
}

/// Records the effects of reserving or releasing net positions.
fn note_pins(
    state: &State,
    effects: &mut Effects,
    (cause, index): (Cause, u32),
    unit: Slot,
    positions: &[Position],
) {
    let id = state.units.get(unit).id;
    // The creditor is the debit side, because settlement reduces its deferred balance.
    for (payee, payer, amount) in payments(positions) {
        effects.push(state, cause, index, Pin { id, payer, payee }, amount);
    }
}

/// Records the effects of settling a netting window, in both the deferred unit and the unit that it
/// is paid in.
fn note_payments(
    state: &State,
    effects: &mut Effects,
    input: &Input<'_>,
    unit: Slot,
    positions: &[Position],
) {
    let netting = state.netting_of(unit);
    let id = state.units.get(unit).id;
    for (debtor, creditor, amount) in payments(positions) {
        let paid = Pin {
            id,
            payer: netting.members[&debtor].settlement,
            payee: netting.members[&creditor].settlement,
        };
        effects.push(state, Cause::Netting, input.index, paid, amount);
        let netted = Pin {
            id,
            payer: creditor,
            payee: debtor,
        };
        effects.push(state, Cause::Netted, input.index, netted, amount);
    }
}

/// Posts the net positions in the deferred and the settlement unit, and resets the members' credit
/// limits.
///
/// Each credit limit becomes the member's maximum debit, or its current usage if higher.
fn pay(state: &mut State, unit: Slot, positions: &[Position]) {
    let positions = by_place(positions);
    for (slot, member) in members_of(state, unit) {
        let (owes, due) = positions[usize::from(member.place)];
        let before = *state.accounts.get(slot);
        let mut after = before;
        after.debits_pending = difference(
            before.debits_pending,
            due,
            "reserved net position is missing from debits_pending",
        );
        after.debits_posted = sum(before.debits_posted, due, "debits_posted overflows u128");
        after.credits_pending = difference(
            before.credits_pending,
            owes,
            "reserved net position is missing from credits_pending",
        );
        after.credits_posted = sum(before.credits_posted, owes, "credits_posted overflows u128");
        after.credit_limit = member.maximum.max(after.use_of_credit());
        if owes != due || after.credit_limit != before.credit_limit {
            *state.account_mut(slot) = after;
        }
        if owes != due {
            let settlement = state.account_mut(member.settlement);
            settlement.debits_posted = sum(
                settlement.debits_posted,
                owes,
                "debits_posted overflows u128",
            );
            settlement.credits_posted = sum(
                settlement.credits_posted,
                due,
                "credits_posted overflows u128",
            );
        }
    }
}
