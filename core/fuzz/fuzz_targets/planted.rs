//! A planted bug that only coverage guidance can find: one four-byte sequence out of 2^32.
//!
//! This target is meant to crash. A fuzzer that does not find the bug within a minute is not using
//! coverage, and would find nothing else either.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if data.first() == Some(&b'T')
        && data.get(1) == Some(&b'S')
        && data.get(2) == Some(&0)
        && data.get(3) == Some(&0xfe)
    {
        panic!("the planted fault");
    }
});
