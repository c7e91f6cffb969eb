//! Read replicas run on any machine, and outlast the machines of their primary and their pageserver.

use super::rack::{Fault, Rack};
use super::{MINUTE, with_table};
use ironpage_tests::{Outcome, skip_without_root, wait_until};

#[test]
fn a_replica_goes_on_when_the_machine_of_its_primary_and_pageserver_loses_power() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-replica");
    let shop = with_table(rack, "shop");
    rack.place(&shop, 1, 1);
    rack.session(0, &shop).must("insert into t select generate_series(1, 20000)");
    let name = |machine: usize| &rack.machines[machine].name;
    (0..2).for_each(|machine| drop(rack.run(0, &format!("machine set {} --cpus 0", name(machine)))));
    let replica = shop.at(rack.run(0, "endpoint start main --replica --project shop").lines().last().unwrap());
    (0..2).for_each(|machine| drop(rack.run(0, &format!("machine set {} --cpus auto", name(machine)))));
    let mut reader = rack.session(0, &replica);
    assert_eq!(reader.must("select pg_is_in_recovery()"), "t");

    rack.strike(1, Fault::PowerOff);
    wait_until("a client commits again", 2 * MINUTE, || {
        matches!(rack.session(0, &shop).run("insert into t values (0) on conflict do nothing", MINUTE / 2), Outcome::Success(_))
    });
    wait_until("the same session sees that", MINUTE, || reader.must("select count(*) from t") == "20001");
}
