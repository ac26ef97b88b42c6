//! The `Kernel` type.

use super::log_leaf::ResultRoots;
use crate::format::Genesis;
use crate::kernel::state::State;
use crate::tree::Frontier;

pub struct Kernel {
    pub(in crate::kernel) genesis: Genesis,
    pub(in crate::kernel) state: State,
    pub(in crate::kernel) frontier: Frontier,
    pub(in crate::kernel) roots: ResultRoots,
}

impl Kernel {
    pub fn new(genesis: Genesis) -> Self {
        Self {
            state: State::from_genesis(&genesis),
            genesis,
            frontier: Frontier::new(),
            roots: ResultRoots::default(),
        }
    }
}
