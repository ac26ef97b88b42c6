//! The fuzz targets. The corpus is replayed against [`ALL`]. Each target has a file of the same
//! name in `fuzz_targets`.

pub mod admission;
pub mod block;
pub mod checkpoint;
pub mod cluster;
pub mod frame;
pub mod genesis;
pub mod kernel;
pub mod node;
pub mod signatures;

/// The entry point of a fuzz target.
pub type Target = fn(&[u8]);

/// Every target by name.
pub const ALL: [(&str, Target); 9] = [
    ("admission", admission::run),
    ("block", block::run),
    ("checkpoint", checkpoint::run),
    ("cluster", cluster::run),
    ("frame", frame::run),
    ("genesis", genesis::run),
    ("kernel", kernel::run),
    ("node", node::run),
    ("signatures", signatures::run),
];
