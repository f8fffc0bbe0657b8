#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| vipd::fuzz::haproxy_cfg(data));
