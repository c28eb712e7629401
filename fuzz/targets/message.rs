//! Decodes bytes from a peer as a message.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_world::fuzz::message(bytes);
});
