#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    dqlitepy_rows::fuzz::run(data);
});
