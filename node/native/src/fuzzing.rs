//! Re-exports all fuzz targets. This module is compiled only for fuzzing and for the crate's tests.

pub use crate::bolt::fuzz::bolt;
pub use crate::pmem::fuzz::{log_bytes, log_records};
pub use crate::transport::protocol::fuzz::{grpc, h2, http1, json, peer_frame};

/// Runs a fuzz target on each of its seeds and on `MUTATIONS` mutations of each seed. Requires no fuzzer.
#[cfg(test)]
pub fn replay(name: &str, target: fn(&[u8])) {
    const MUTATIONS: u64 = 300;
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/faults/fuzz/seeds")
        .join(name);
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = move || {
        // An xorshift generator with a fixed seed, so that every run tests the same mutations.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut seeds: Vec<_> = std::fs::read_dir(directory)
        .expect("a target has seeds")
        .map(|entry| entry.expect("a seed").path())
        .collect();
    seeds.sort();
    assert!(!seeds.is_empty());
    for path in seeds {
        let seed = std::fs::read(path).expect("a seed");
        target(&seed);
        for _ in 0..MUTATIONS {
            let mut bytes = seed.clone();
            for _ in 0..1 + random() % 4 {
                let at = random() as usize % (bytes.len() + 1);
                match random() % 4 {
                    0 => bytes.insert(at, random() as u8),
                    1 => bytes.truncate(at),
                    _ if at < bytes.len() => bytes[at] ^= 1 << (random() % 8),
                    _ => bytes.extend_from_slice(&seed[..seed.len().min(64)]),
                }
            }
            target(&bytes);
        }
    }
}
