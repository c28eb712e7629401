//! Packs frames into records, and unpacks these and arbitrary bytes, split at any point.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_core::internal::fuzz::frame(bytes, 256);
});
