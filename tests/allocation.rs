//! Bounds on the allocations of decoders of untrusted input.
//!
//! A decoder may allocate four times the size of its input plus 1 MiB, whatever lengths the input
//! claims. For a transaction of many operations, the 1 MiB becomes 16 MiB. Readers of a whole state
//! or log return the state itself, and have their own bounds. A ZooKeeper connection may allocate
//! five times its input: it is tested with a node that never responds, so it also keeps a slot for
//! each pending response.
//!
//! This is a separate binary with one test, because the allocator counts for the whole process.
#![cfg(feature = "sim")]

use peak_alloc::PeakAlloc;
use quorate::internal::fuzz::{READERS, Reader, Reading};
use testkit::{length, random::XorShift};

#[global_allocator]
static ALLOCATED: PeakAlloc = PeakAlloc;

#[test]
fn decoders_allocate_a_few_times_their_input_and_a_mebibyte() {
    for reader in READERS {
        let seeds = (reader.seeds)();
        // The random generator's initial state is arbitrary, but must not be 0.
        let mut draw = XorShift(0x9e37_79b9_7f4a_7c15_u64 ^ reader.name.len() as u64);
        let mut below = |n: usize| draw.index(n);
        for _ in 0..input_count() {
            let mut input = seeds[below(seeds.len())].clone();
            // One to four mutations: a truncation, an inserted byte, a flipped bit or appended
            // bytes.
            for _ in 0..=below(4) {
                let at = below(input.len() + 1);
                match below(4) {
                    0 => input.truncate(at),
                    1 => input.insert(at, below(256) as u8),
                    2 if at < input.len() => input[at] ^= 1 << below(8),
                    _ => input.extend((0..below(12)).map(|_| below(256) as u8)),
                }
            }
            check(reader, (reader.read)(&input));
        }
        // These inputs are large enough that the constant 1 MiB does not dominate.
        for &bytes in dense_sizes() {
            (reader.dense)(bytes).into_iter().for_each(|it| check(reader, it));
        }
    }
}

fn check(reader: &Reader, reading: Reading) {
    let (name, bytes) = (reader.name, reading.bytes);
    ALLOCATED.reset_peak_usage();
    let before = ALLOCATED.current_usage();
    (reading.run)();
    let (peak, max) = (ALLOCATED.peak_usage() - before, reader.times * bytes + reader.beside);
    if bytes >= 1 << 20 {
        println!("{name}: {peak} bytes for {bytes}, {:.1} times", peak as f64 / bytes as f64);
    }
    assert!(peak <= max, "{name}: {peak} bytes for {bytes}, at most {max}");
}

fn input_count() -> usize {
    length::pick(200, 2_000)
}

fn dense_sizes() -> &'static [usize] {
    length::pick(&[1 << 10, 100 << 10, 512 << 10], &[1 << 10, 100 << 10, 1 << 20, 3 << 20])
}
