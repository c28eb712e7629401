//! Encodes and decodes child specifications, and starts them on a node.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_world::fuzz::spec(bytes, 8);
});
