//! Switches the mutants of an instrumented tree.
//!
//! `MUTATE_ON` lists the mutants that are on. Two lines per mutant, at most, are appended to the
//! file `MUTATE_LOG`: `r ID` when its site is reached, and `d ID` when it would make a difference.
//! If any mutant is on, the others are not logged.

use std::{
    env,
    fs::File,
    io::Write,
    sync::{
        atomic::{AtomicU8, Ordering::Relaxed},
        OnceLock,
    },
};

/// Returns `value`, or `forced` if the mutant is on.
pub fn force(id: usize, forced: bool, value: bool) -> bool {
    value ^ deviates(id, value != forced)
}

/// Returns whether a statement is skipped.
pub fn skip(id: usize) -> bool {
    deviates(id, true)
}

/// Returns the lesser value, or the greater one if the mutant is on.
pub fn min<T: PartialOrd>(id: usize, a: T, b: T) -> T {
    if (a <= b) ^ deviates(id, a != b) { a } else { b }
}

/// Returns the greater value, or the lesser one if the mutant is on.
pub fn max<T: PartialOrd>(id: usize, a: T, b: T) -> T {
    if (a > b) ^ deviates(id, a != b) { a } else { b }
}

/// Returns whether the mutant is on and `differs` from the original code at this moment.
fn deviates(id: usize, differs: bool) -> bool {
    let mut log = LOG.get_or_init(start).as_ref();
    let (event, letter) = if differs { (DIFFERED, 'd') } else { (REACHED, 'r') };
    let state = STATES[id].load(Relaxed);
    if state & event == 0 {
        STATES[id].fetch_or(event | REACHED, Relaxed);
        if let Some(file) = &mut log {
            file.write_all(format!("{letter} {id}\n").as_bytes()).expect("the log is writable");
        }
    }
    differs && state & ON != 0
}

/// Switches on the mutants in `MUTATE_ON`, and opens the log if there is one.
fn start() -> Option<File> {
    let on = env::var("MUTATE_ON").unwrap_or_default();
    if !on.is_empty() {
        // An event that is marked as seen is not logged.
        for state in &STATES {
            state.store(REACHED | DIFFERED, Relaxed);
        }
    }
    for id in on.split_whitespace() {
        STATES[id.parse::<usize>().expect("MUTATE_ON holds numbers")].store(ON, Relaxed);
    }
    let path = env::var_os("MUTATE_LOG")?;
    Some(File::options().append(true).open(path).expect("MUTATE_LOG exists"))
}

static STATES: [AtomicU8; MUTANTS_MAX] = [const { AtomicU8::new(0) }; MUTANTS_MAX];
static LOG: OnceLock<Option<File>> = OnceLock::new();

const MUTANTS_MAX: usize = 1 << 17;
const ON: u8 = 1;
const REACHED: u8 = 2;
const DIFFERED: u8 = 4;
