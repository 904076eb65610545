//! What the fuzz targets share. Each target has a function `check`, which panics if a parser
//! mishandles an input, and a function `seeds` with values from the tests of that parser.

// `cargo test --lib` compiles this crate although it has no tests, and with it those of the router.
#![cfg(not(test))]
#![allow(clippy::unwrap_used, clippy::indexing_slicing)] // A check fails by a panic.

pub mod maps;

/// The router is a program without a library, so its modules without I/O are compiled from their
/// files once more.
#[path = "../../router/src"]
#[allow(dead_code, missing_debug_implementations, clippy::all)] // They are linted in the router.
mod router {
    pub mod config;
    pub mod hash;
    pub mod limits;
    pub mod message;
    pub mod table;
    pub mod visitor;
}

use std::path::PathBuf;

use peak_alloc::PeakAlloc;
use tokio::runtime::{Builder, Runtime};

pub use router::*;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// Bytes of memory that a message of the mesh may take for each of its own. This and the next limit
/// are those of `crates/mesh/tests/allocation.rs`.
pub const MULTIPLE: usize = 12;
/// Memory that even the shortest message may take.
pub const CONSTANT: usize = 16 << 10;

/// Makes a program of `check` and `seeds`. Without `cargo fuzz` it only checks the seeds.
///
/// An input for which `is_slow` is true is checked, but stays out of the corpus.
#[macro_export]
macro_rules! target {
    ($check:ident, $seeds:ident $(, is_slow: $is_slow:path)?) => {
        #[cfg(fuzzing)]
        libfuzzer_sys::fuzz_target!(
            init: $crate::write_seeds(&$seeds()),
            |input: &[u8]| -> libfuzzer_sys::Corpus {
                $check(input);
                $(if $is_slow(input) {
                    return libfuzzer_sys::Corpus::Reject;
                })?
                libfuzzer_sys::Corpus::Keep
            }
        );

        #[cfg(not(fuzzing))]
        fn main() {
            $seeds().iter().for_each(|seed| $check(seed));
        }
    };
}

/// Writes the seeds into the folder that `SLOTMESH_FUZZ_SEEDS` names, before libFuzzer reads it.
pub fn write_seeds(seeds: &[Vec<u8>]) {
    if let Some(folder) = std::env::var_os("SLOTMESH_FUZZ_SEEDS").map(PathBuf::from) {
        for (number, seed) in seeds.iter().enumerate() {
            std::fs::write(folder.join(format!("seed-{number}")), seed).unwrap();
        }
    }
}

/// Runs a parser, and panics if it holds more than so many bytes at any moment.
#[track_caller]
pub fn within_memory<T>(bytes_max: usize, parse: impl FnOnce() -> T) -> T {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    let result = parse();
    let taken = MEMORY.peak_usage().saturating_sub(before);
    assert!(taken <= bytes_max, "took {taken} bytes, of {bytes_max}");
    result
}

/// Cuts a stream into chunks of 1 to 256 bytes, whose sizes repeat.
pub fn chunks(mut stream: &[u8], sizes: [u8; 3]) -> impl Iterator<Item = &[u8]> {
    sizes.into_iter().cycle().map_while(move |size| {
        let length = stream.len().min(usize::from(size) + 1);
        stream.split_off(..length).filter(|chunk| !chunk.is_empty())
    })
}

/// Runs a future whose only I/O is through pipes in memory.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: Runtime = Builder::new_current_thread().enable_time().build().unwrap();
    }
    RUNTIME.with(|runtime| runtime.block_on(future))
}
