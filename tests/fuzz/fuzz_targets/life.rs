//! The libFuzzer wrapper for `quicraft_tests::fuzz::life`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _accepted = quicraft_tests::fuzz::life(data);
});
