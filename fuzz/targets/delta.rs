//! Sends deltas of a journal to copies: valid and invalid ones, in any order.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_world::fuzz::delta(bytes);
});
