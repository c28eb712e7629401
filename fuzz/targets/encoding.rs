//! Decodes users' values, and keeps their unknown fields through changes.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu::fuzz::encoding(bytes);
});
