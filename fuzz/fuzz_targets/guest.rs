//! The host's side of the channel to a guest's agent, and the unpacking of a guest's archive.
#![no_main]

#[path = "../../crates/blixard-guest/tests/hostile/inputs.rs"]
mod inputs;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    inputs::unpack(bytes);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(inputs::receive(bytes));
});
