#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| _engine::fuzzing::peer_frame(data));
