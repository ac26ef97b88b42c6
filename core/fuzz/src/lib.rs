//! Fuzz targets: one module per target, each with `run(data)`.
//!
//! A target accepts any bytes. It panics if the code under test panics, or if a result violates a
//! property listed in the target's docs. `core/tests/replay` runs the same functions on the saved
//! corpus without a fuzzer, so `cargo test` catches regressions.
//!
//! Random bytes never pass a hash or signature check. For formats that have them, the first input
//! bytes select which ones to repair before the rest is tested (`repair`).

mod cast;
mod item;
mod repair;
mod source;
mod story;
pub mod targets;

#[path = "../../tests/kernel/ledger.rs"]
mod ledger;
#[path = "../../tests/support/mod.rs"]
mod support;
