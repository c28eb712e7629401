//! Checks configurations, and runs nodes with those that are valid.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_world::fuzz::config(bytes, 8);
});
