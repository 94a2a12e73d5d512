//! A service on a simulated host that a driver runs.
//!
//! Unlike the other tests of services, this one runs the host on a thread, in real time.

use testkit::wait::until_some;

use crate::{
    ClusterId, Config, Host, NodeId, Service,
    driver::{Driver, Inbox, MemoryNetwork, SystemClock},
    storage::store::MemoryStore,
};

/// `Driver::stop` normally closes the open services, and blocks until that is done. The handles of
/// a simulated host must not block, so `stop` has to skip that step here.
#[test]
fn a_driver_of_a_simulated_host_stops_although_a_service_is_open() {
    let id = NodeId::new(1).expect("not 0");
    let config = Config::founding(ClusterId::named("test"), id, [id]).found_at_once(true);
    let inbox = Inbox::new();
    let host = Host::builder(config.build().expect("valid"))
        // The closure is the source of random bytes, whose value does not matter.
        .simulated(SystemClock::start().handle(), || [7; 16])
        .transport(MemoryNetwork::new().connect(id, inbox.clone()), inbox)
        .open(MemoryStore::new());
    let driver = Driver::spawn(host.expect("it opens")).expect("a thread");
    let service = Service::new(driver.client().clone());
    let mut write = service.put("/a", "new");
    until_some("the write", || write.try_take()).expect("written");
    // `None` means that the node had not ended before the stop.
    assert_eq!(driver.stop(), None);
}
