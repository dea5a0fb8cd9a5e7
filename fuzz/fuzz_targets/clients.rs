//! `cargo fuzz run clients`: what it checks stands in `src/clients.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| quorlock_fuzz::clients::check(input));
