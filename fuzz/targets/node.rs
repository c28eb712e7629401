//! Runs three nodes. The input controls their network, clocks, users and processes.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_world::fuzz::node(bytes);
});
