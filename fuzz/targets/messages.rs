//! Passes arbitrary requests, frames and faults to the data planes of two nodes.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_world::fuzz::messages(bytes);
});
