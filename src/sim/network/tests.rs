//! Tests of the simulated network itself, on one link from machine 1 to machine 2.

use std::num::NonZeroU64;

use super::*;
use crate::core::node::Message;

/// A time by which every packet of these tests has arrived.
const LONG: Duration = Duration::from_secs(60);
const LINK: (NodeId, NodeId) = (NodeId::new(1).unwrap(), NodeId::new(2).unwrap());

/// Returns a network on which both ends of `LINK` run.
fn network() -> Network {
    let mut network = Network::new(Rng::new(1), Links::new());
    // `true` is the start of a process, and `false` would be its end.
    network.restarted(Duration::ZERO, LINK.0, true);
    network.restarted(Duration::ZERO, LINK.1, true);
    network
}

/// Sends a frame of this size at the time zero.
fn send(network: &mut Network, bytes: usize) {
    let message = Message::new(LINK.1, vec![7; bytes].into());
    // The route is a connection, or a datagram if the test has set `datagrams`.
    let route = network.route();
    network.send(Duration::ZERO, LINK, route, Payload::Frame { sender: LINK.0, message });
}

fn arrivals(network: &mut Network) -> Vec<Payload> {
    std::iter::from_fn(|| network.arrived(LONG)).map(|packet| packet.payload).collect()
}

/// A stalled (clogged) frame must arrive at the moment of the heal. Otherwise the keep-alive of a
/// dead owner could arrive much later, and prolong its session beyond the bound that is checked.
#[test]
fn what_was_held_up_arrives_when_the_network_is_healed() {
    let mut network = network();
    network.clog(LINK, LONG);
    send(&mut network, 4);
    assert!(network.arrived(LONG / 2).is_none());
    network.heal(LONG / 2);
    assert_eq!(network.arrived(LONG / 2).map(|packet| packet.payload.len()), Some(4));
}

#[test]
fn a_line_that_a_fault_has_cut_is_not_mended_by_hand() {
    let mut network = network();
    let arrives = |network: &mut Network| {
        send(network, 1);
        network.arrived(LONG).is_some()
    };
    // `cut` and `mend` are the start and the end of a scheduled fault.
    network.cut(&[LINK]);
    network.mend_by_hand(LINK);
    assert!(!arrives(&mut network), "nobody has cut it by hand");
    // Two manual cuts count as one, so that a single `mend_by_hand` undoes them below.
    network.cut_by_hand(LINK);
    network.cut_by_hand(LINK);
    network.mend(&[LINK]);
    assert!(!arrives(&mut network), "it is cut by hand");
    network.mend_by_hand(LINK);
    assert!(arrives(&mut network));
}

#[test]
fn only_a_connection_reports_the_parts_of_a_slow_frame() {
    // The transport (`None` is connections), and the number of parts that it reports.
    for (datagrams, parts) in [(None, 9), (Some(Datagrams::default()), 0)] {
        let mut network = network();
        network.datagrams = datagrams;
        // At 8,000 bits per second, the frame takes 1 s. A part is reported every 100 ms, up to
        // 900 ms.
        network.links.bandwidth = NonZeroU64::new(8_000);
        send(&mut network, 1_000);
        let arrived = arrivals(&mut network);
        assert_eq!(arrived.len(), parts + 1);
        assert!(arrived[..parts].iter().all(|part| matches!(part, Payload::Partial { .. })));
    }
}

#[test]
fn a_full_queue_drops_datagrams() {
    let mut network = network();
    network.datagrams = Some(Datagrams::default());
    network.links.bandwidth = NonZeroU64::new(8_000);
    network.links.queue = Duration::from_millis(250);
    // At 8,000 bits per second, each datagram takes 100 ms, so the fourth would wait for 300 ms.
    (0..10).for_each(|_| send(&mut network, 100));
    assert_eq!(arrivals(&mut network).len(), 3);
}

#[test]
fn only_a_datagram_outlives_the_process_of_its_receiver() {
    // The transport (`None` is connections), and the number of frames that arrive.
    for (datagrams, count) in [(None, 0), (Some(Datagrams::default()), 1)] {
        let mut network = network();
        network.datagrams = datagrams;
        send(&mut network, 1);
        network.restarted(Duration::ZERO, LINK.1, true);
        assert_eq!(arrivals(&mut network).len(), count);
    }
}
