//! State mutations and invariants for rate cards and price lines.

use super::tables::State;
use super::undo_journal::Undo;
use crate::kernel::rows::{broken, Card, CardLife, PriceLine, Slot, Terms};

impl State {
    pub fn insert_card(&mut self, card: Card) -> Slot {
        let owner = card.owner;
        let slot = self.cards.insert(card);
        self.principals.get_mut(owner).card_count += 1;
        self.schedule_card(slot);
        self.journal.note(|| Undo::CardInserted(slot));
        slot
    }

    /// Updates a card's lifecycle fields, with an undo entry.
    pub fn change_card(&mut self, slot: Slot, life: CardLife) {
        let before = self.cards.get(slot).life;
        self.journal.note(|| Undo::CardChanged(slot, before));
        self.rewrite_card(slot, life);
    }

    /// Updates a card's lifecycle fields and pruning schedule, without an undo entry.
    pub fn rewrite_card(&mut self, slot: Slot, life: CardLife) {
        self.unschedule_card(slot);
        self.cards.get_mut(slot).life = life;
        self.schedule_card(slot);
    }

    pub fn insert_price_line(&mut self, line: PriceLine) {
        let slot = self.price_lines.insert(line);
        let card = self.cards.get_mut(line.card);
        card.lines.push(slot);
        card.tree.push(line.leaf);
        card.places.entry(line.place()).or_default().push(slot);
        *card.models.entry(line.model).or_default() += 1;
        let owner = card.owner;
        self.principals.get_mut(owner).line_count += 1;
        self.journal.note(|| Undo::PriceLineInserted(slot));
    }

    /// Undoes the insertion of a card's last price line.
    pub fn undo_insert_price_line(&mut self, slot: Slot) {
        let line = *self.price_lines.get(slot);
        let card = self.cards.get_mut(line.card);
        if card.lines.pop() != Some(slot) {
            broken("price line to roll back is not the last line of its card");
        }
        card.tree.pop();
        if let Some(lines) = card.places.get_mut(&line.place()) {
            lines.pop();
            if lines.is_empty() {
                card.places.remove(&line.place());
            }
        }
        if let Some(count) = card.models.get_mut(&line.model) {
            *count -= 1;
            if *count == 0 {
                card.models.remove(&line.model);
            }
        }
        let owner = card.owner;
        self.principals.get_mut(owner).line_count -= 1;
        self.price_lines.remove(slot);
    }

    /// Undoes the insertion of a card whose lines have already been removed.
    pub fn undo_insert_card(&mut self, slot: Slot) {
        self.unschedule_card(slot);
        let owner = self.cards.get(slot).owner;
        self.principals.get_mut(owner).card_count -= 1;
        self.cards.remove(slot);
    }

    pub fn insert_terms(&mut self, terms: &Terms) -> Slot {
        self.terms.insert(terms)
    }

    fn schedule_card(&mut self, slot: Slot) {
        let card = self.cards.get(slot);
        if let Some(after_ns) = self.card_memory.forgotten_after(card) {
            self.forgettable.insert(after_ns, card.id, slot);
        }
    }

    pub fn unschedule_card(&mut self, slot: Slot) {
        let card = self.cards.get(slot);
        if let Some(after_ns) = self.card_memory.forgotten_after(card) {
            self.forgettable.remove(after_ns, card.id);
        }
    }

    pub fn verify_prices(&self, problems: &mut Vec<String>) {
        let mut lines = 0;
        for slot in self.cards.slots() {
            let card = self.cards.get(slot);
            lines += card.lines.len();
            let indexed: usize = card.places.values().map(Vec::len).sum();
            let models: u32 = card.models.values().sum();
            let is_whole = !card.life.is_published || card.lines.len() == card.line_count as usize;
            let has_room = card.lines.len() <= card.line_count as usize;
            if !is_whole || !has_room || indexed != card.lines.len() || models as usize != indexed {
                problems
                    .push("rate card's line count does not match its lines or indexes".to_owned());
            }
            let are_in_order = (0_u32..).zip(&card.lines).all(|(index, &line)| {
                let line = self.price_lines.get(line);
                line.index == index && line.card == slot
            });
            if !are_in_order {
                problems.push("rate card's lines are out of order".to_owned());
            }
            let life = card.life;
            if life.is_published != (life.published_at_ns != 0)
                || (life.superseded_from_ns != 0 && !life.is_published)
            {
                problems.push("rate card status is inconsistent with its timestamps".to_owned());
            }
            if !self.is_past(card.created_at_ns) || !self.is_past_or_zero(life.published_at_ns) {
                problems.push("rate card timestamp is in the future".to_owned());
            }
            if card.places.values().any(|slots| self.have_overlap(slots)) {
                problems.push("two price lines of a rate card overlap".to_owned());
            }
        }
        if lines != self.price_lines.len() {
            problems.push("price line belongs to no rate card".to_owned());
        }
        let priced = self.holds.rows().filter(|hold| hold.terms != Slot::MAX);
        let mut slots: Vec<_> = priced.map(|hold| hold.terms).collect();
        slots.sort_unstable();
        if !self.terms.slots().eq(slots) {
            problems.push("terms rows do not match the priced holds".to_owned());
        }
    }

    fn is_past_or_zero(&self, moment_ns: u64) -> bool {
        moment_ns == 0 || self.is_past(moment_ns)
    }

    fn have_overlap(&self, slots: &[Slot]) -> bool {
        let lines = || slots.iter().map(|&slot| self.price_lines.get(slot));
        lines()
            .enumerate()
            .any(|(at, line)| lines().skip(at + 1).any(|other| line.overlaps(other)))
    }
}
