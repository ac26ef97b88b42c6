//! Rules for the rate card records: CARD, PRICE and CARD_PUBLISH.

use super::input::{require, Input, Outcome};
use crate::format::limits::{
    CONT_PAYLOAD_BYTES, MAX_CARDS, MAX_CARD_LINES, MAX_LENGTH_METERS, MAX_LINES_OF_PLACE,
    MAX_PERMITTED, MAX_PRICE_LINES, MIN_NOTICE_NS,
};
use crate::format::records::{self, CardPublish, Price};
use crate::format::{
    flag, id16_at, sha256, signed_by, u16_at, Code, Hash32, Head, Id16, NameKind, ZERO_ID,
};
use crate::kernel::rows::card::Window;
use crate::kernel::rows::{is_ascending, Card, CardLife, PriceLine, Slot};
use crate::kernel::state::State;
use crate::tree::LeafStack;

const _: () = assert!(MAX_PERMITTED <= MAX_LENGTH_METERS);

pub fn card(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::Card {
        meter_count,
        unit: unit_id,
        effective_from_ns,
        line_count,
        lines_root,
    } = records::Card::of(input.record);
    let count = usize::from(meter_count);
    input.check_flags::<records::Card>()?;
    require(count <= MAX_LENGTH_METERS, Code::BadField)?;
    let content_bytes = 16 * (1 + count);
    let conts = content_bytes.div_ceil(CONT_PAYLOAD_BYTES);
    let announced = usize::from(input.record.cont_count());
    require(announced == conts, Code::ContNotAllowed)?;
    input.check_reserved::<records::Card>()?;
    let content = input.cont_content();
    let (ids, rest) = content.split_at(content_bytes);
    require(rest.iter().all(|&byte| byte == 0), Code::ReservedNonzero)?;
    let supersedes = id16_at(ids, 0);
    let length_meters: Vec<Id16> = ids[16..]
        .chunks_exact(16)
        .map(|id| id16_at(id, 0))
        .collect();
    require((1..=MAX_CARD_LINES).contains(&line_count), Code::BadField)?;
    let is_listed = is_ascending(&length_meters) && !length_meters.contains(&ZERO_ID);
    require(is_listed, Code::BadField)?;
    input.check_signer(state, &signed_by::CARD)?;
    let unit = state.units.find(unit_id).ok_or(Code::UnitNotFound)?;
    let superseded = to_supersede(state, input, supersedes)?;
    for &meter in &length_meters {
        check_name(state, meter, NameKind::Meter)?;
    }
    let id = input.derived_id(state);
    require(state.cards.find(id).is_none(), Code::IdConflict)?;
    if let Some(slot) = superseded {
        let old = state.cards.get(slot);
        require(old.life.superseded_from_ns == 0, Code::CardState)?;
        require(old.unit == unit, Code::UnitMismatch)?;
    }
    let cards = state.principals.get(input.principal).card_count;
    require(cards < MAX_CARDS, Code::CapExceeded)?;

    state.insert_card(Card {
        id,
        owner: input.principal,
        unit,
        root: lines_root,
        supersedes,
        effective_from_ns,
        created_at_ns: input.t,
        line_count,
        life: CardLife {
            published_at_ns: 0,
            superseded_from_ns: 0,
            is_published: false,
        },
        length_meters,
        lines: Vec::new(),
        tree: LeafStack::default(),
        places: hashbrown::HashMap::new(),
        models: hashbrown::HashMap::new(),
    });
    Ok(())
}

/// Parses and validates a PRICE record. The line's ID, card and index are unset.
fn parse_price(input: &Input<'_>) -> Result<PriceLine, Code> {
    let record = input.record;
    let asked = Price::of(record);
    input.check_flags::<Price>()?;
    require(record.cont_count() == 1, Code::ContNotAllowed)?;
    input.check_reserved::<Price>()?;
    let content = input.cont_content();
    require(
        content[53..].iter().all(|&byte| byte == 0),
        Code::ReservedNonzero,
    )?;
    let line = PriceLine {
        id: ZERO_ID,
        card: 0,
        index: 0,
        model: asked.model,
        meter: asked.meter,
        tier: id16_at(&content, 0),
        region: id16_at(&content, 16),
        same_as: id16_at(&content, 32),
        price: asked.price,
        leaf: leaf_of(record.slice(0, 80), &content),
        above: asked.above,
        flags: record.flags(),
        window: Window {
            start: u16_at(&content, 48),
            end: u16_at(&content, 50),
            weekdays: content[52],
        },
    };
    check_line(&line)?;
    Ok(line)
}

fn check_line(line: &PriceLine) -> Outcome {
    let is_free = line.flags & flag::FREE != 0;
    let follows = line.flags & flag::SAME_AS != 0;
    require(follows == (line.same_as != ZERO_ID), Code::BadField)?;
    require(line.window.is_valid(), Code::BadField)?;
    require(!(is_free && follows), Code::BadField)?;
    require(line.same_as != line.meter, Code::BadField)?;
    let is_priceless = is_free || follows;
    require(!is_priceless || line.price == 0, Code::BadField)?;
    require(is_priceless || line.price > 0, Code::ZeroAmount)
}

/// Returns a price line's Merkle leaf hash, which covers all fields but the nonce.
fn leaf_of(head: &[u8], content: &[u8]) -> Hash32 {
    let mut leaf = Vec::with_capacity(1 + head.len() + content.len());
    leaf.push(0);
    leaf.extend_from_slice(head);
    leaf.extend_from_slice(content);
    sha256(&leaf)
}

pub fn price(state: &mut State, input: &Input<'_>) -> Outcome {
    let parsed = parse_price(input)?;
    input.check_signer(state, &signed_by::PRICE)?;
    let card_slot = own_card(state, input, Price::of(input.record).card)?;
    check_name(state, parsed.model, NameKind::Model)?;
    check_name(state, parsed.meter, NameKind::Meter)?;
    for (name, kind) in [
        (parsed.tier, NameKind::Tier),
        (parsed.region, NameKind::Region),
        (parsed.same_as, NameKind::Meter),
    ] {
        if name != ZERO_ID {
            check_name(state, name, kind)?;
        }
    }
    let id = input.derived_id(state);
    require(state.price_lines.find(id).is_none(), Code::IdConflict)?;
    let card = state.cards.get(card_slot);
    require(!card.life.is_published, Code::CardState)?;
    // At most 4,096.
    let index = card.lines.len() as u32;
    require(index < card.line_count, Code::LineCountMismatch)?;
    let neighbours = card.places.get(&parsed.place());
    let neighbours = neighbours.map_or(&[][..], Vec::as_slice);
    let is_taken = |&slot: &Slot| state.price_lines.get(slot).overlaps(&parsed);
    require(!neighbours.iter().any(is_taken), Code::LinesOverlap)?;
    require(neighbours.len() < MAX_LINES_OF_PLACE, Code::CapExceeded)?;
    let lines = state.principals.get(input.principal).line_count;
    require(lines < MAX_PRICE_LINES, Code::CapExceeded)?;

    state.insert_price_line(PriceLine {
        id,
        card: card_slot,
        index,
        ..parsed
    });
    Ok(())
}

pub fn card_publish(state: &mut State, input: &Input<'_>) -> Outcome {
    let CardPublish { card: id } = input.read()?;
    input.check_signer(state, &signed_by::CARD_PUBLISH)?;
    let slot = own_card(state, input, id)?;
    let card = state.cards.get(slot);
    let superseded = to_supersede(state, input, card.supersedes)?;
    require(!card.life.is_published, Code::CardState)?;
    if let Some(old) = superseded {
        let is_in_force = state.cards.get(old).life.superseded_from_ns == 0;
        require(is_in_force, Code::CardState)?;
    }
    let has_all = card.lines.len() == card.line_count as usize;
    require(has_all, Code::LineCountMismatch)?;
    require(card.tree.root() == card.root, Code::LinesRootMismatch)?;
    let earliest = u128::from(input.t) + u128::from(MIN_NOTICE_NS);
    let is_noticed = u128::from(card.effective_from_ns) >= earliest;
    require(is_noticed, Code::NoticeTooShort)?;

    let effective_from_ns = card.effective_from_ns;
    let published = CardLife {
        published_at_ns: input.t,
        is_published: true,
        ..card.life
    };
    state.change_card(slot, published);
    if let Some(old) = superseded {
        let ending = CardLife {
            superseded_from_ns: effective_from_ns,
            ..state.cards.get(old).life
        };
        state.change_card(old, ending);
    }
    Ok(())
}

fn own_card(state: &State, input: &Input<'_>, id: Id16) -> Result<Slot, Code> {
    let slot = state.cards.find(id).ok_or(Code::CardNotFound)?;
    let is_own = state.cards.get(slot).owner == input.principal;
    require(is_own, Code::CardNotFound)?;
    Ok(slot)
}

/// Looks up the signer's published card to supersede. The zero ID gives `None`.
fn to_supersede(state: &State, input: &Input<'_>, id: Id16) -> Result<Option<Slot>, Code> {
    if id == ZERO_ID {
        return Ok(None);
    }
    let slot = own_card(state, input, id)?;
    let is_published = state.cards.get(slot).life.is_published;
    require(is_published, Code::CardNotFound)?;
    Ok(Some(slot))
}

fn check_name(state: &State, id: Id16, kind: NameKind) -> Outcome {
    let is_there = state
        .names
        .find_row(id)
        .is_some_and(|name| name.kind == kind);
    require(is_there, Code::NameNotFound)
}
