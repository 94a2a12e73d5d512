//! One of the three founders of a cluster in which `takeover.py` measures takeovers. It campaigns
//! once it has read a line from standard input, by which the script chooses the holder and the
//! waiter. It prints a line when it leads.
//!
//! `takeover_contender LISTEN DIRECTORY FOUNDER,.. [TTL_MS]` sets `fast_takeover` if it has a TTL.

use std::{env, error::Error, future::pending, io, time::Duration};

use quorate::Member;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [listen, data, founders, ttl_ms @ ..] = &arguments[..] else {
        return Err("usage: takeover_contender LISTEN DIRECTORY FOUNDER,.. [TTL_MS]".into());
    };
    let builder = Member::builder("takeover").listen(listen).data(data);
    // The cluster is new, so the founders need not listen for an existing one first.
    let mut builder = builder.founders(founders.split(',')).found_at_once(true);
    if let Some(ttl_ms) = ttl_ms.first() {
        builder = builder.fast_takeover(Duration::from_millis(ttl_ms.parse()?));
    }
    let member = builder.start()?;
    io::stdin().read_line(&mut String::new())?;
    let job = |_| {
        println!("held");
        pending::<()>()
    };
    Ok(member.lead("/leader", job).wait()?)
}
