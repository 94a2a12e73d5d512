//! Registrations with a name.

use std::cell::OnceCell;

use quorate::{
    Error, Service,
    client::LeaseState,
    service::Registration,
    tree::{Op, OpError, Txn},
};

use super::fixture::*;

fn write_as(sim: &mut Sim, service: &Service, own: &Registration) -> Result<(), Error> {
    sim.wait(service.transact(async |tx| {
        tx.require(own).await?;
        tx.put("/written", "")
    }))
}

fn is_taken<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::NameTaken { path, .. }) if path.as_str() == "/nodes/n1")
}

#[test]
fn a_name_has_one_holder() {
    on_member_and_remote(|mut sim| {
        let (service, rival) = (sim.service(sim.local), sim.service(sim.peer));
        let first = sim.wait(service.register_as("/nodes/n1", "first")).unwrap();
        for other in [&rival, &service] {
            assert!(is_taken(sim.wait(other.register_as("/nodes/n1", "second"))));
        }
        sim.wait(first.update("updated")).unwrap();
        assert_eq!(sim.wait(rival.living("/nodes")).unwrap().latest(), ["updated"]);
        assert_eq!(write_as(&mut sim, &service, &first), Ok(()));

        // A new value is no conflict, and a registration after the first read needs another run.
        let late = OnceCell::new();
        let result = sim.wait(service.transact(async |tx| {
            tx.require(&first).await?;
            first.update("again").await?;
            if late.get().is_none() {
                late.set(service.register_as("/late", "").await?).unwrap();
            }
            tx.require(late.get().unwrap()).await?;
            tx.put("/written", "")
        }));
        assert_eq!(result, Ok(()));

        drop(first);
        let again = sim.wait(service.register_as("/nodes/n1", "again")).unwrap();
        sim.wait(again.remove()).unwrap();
        let _second = sim.wait(rival.register_as("/nodes/n1", "second")).unwrap();
        assert_eq!(sim.read("/nodes/n1"), value("second"));
    });
}

#[test]
fn a_name_returns_after_a_lost_session_and_leaves_its_other_holder_alone() {
    on_member_and_remote(|mut sim| {
        let (service, rival) = (sim.service(sim.local), sim.service(sim.peer));
        let own = sim.wait(service.register_as("/nodes/n1", "own")).unwrap();
        sim.isolate(sim.local);
        sim.run_for(15 * SECOND);
        let other = sim.wait(rival.register_as("/nodes/n1", "other")).unwrap();
        sim.cluster.heal();
        sim.run_for(15 * SECOND);
        assert!(is_taken(write_as(&mut sim, &service, &own)));
        assert!(is_taken(sim.wait(own.update("updated"))));
        assert_eq!(sim.read("/nodes/n1"), value("other"));

        sim.wait(other.remove()).unwrap();
        let error = write_as(&mut sim, &service, &own).unwrap_err();
        assert!(matches!(error.op(), Some(OpError::NoNode { .. })), "{error}");
        sim.run_for(35 * SECOND);
        assert_eq!(sim.read("/nodes/n1"), value("own"));
        assert_eq!(write_as(&mut sim, &service, &own), Ok(()));
    });
}

#[test]
fn a_znode_that_is_replaced_in_one_transaction_is_noticed_and_not_deleted() {
    on_member_and_remote(|mut sim| {
        let (service, rival) = (sim.service(sim.local), sim.service(sim.peer));
        let own = sim.wait(service.register_as("/nodes/n1", "same")).unwrap();
        let mut states = own.states();
        assert!(matches!(sim.wait(states.next()), Some(LeaseState::Held { .. })));
        let delete = Op::Delete { path: path("/nodes/n1"), version: None };
        let put = Op::Put { path: path("/nodes/n1"), data: "same".into() };
        sim.wait(rival.txn(Txn::all([delete, put]))).unwrap();
        assert_eq!(sim.wait(states.next()), Some(LeaseState::Suspended));
        sim.wait(own.remove()).unwrap();
        assert_eq!(sim.read("/nodes/n1"), value("same"));
    });
}
