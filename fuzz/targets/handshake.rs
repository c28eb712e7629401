//! Runs a handshake between two nodes, with an attacker on the connection.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ordu_core::internal::fuzz::handshake(bytes);
});
