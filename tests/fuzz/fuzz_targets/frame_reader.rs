//! The libFuzzer wrapper for `quicraft_tests::fuzz::frame_reader`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _accepted = quicraft_tests::fuzz::frame_reader(data);
});
