//! Replication slots move with their endpoint.

use super::rack::{Fault, Rack};
use super::{MINUTE, with_table};
use crate::logical::{Receiver, subscriber};
use ironpage_tests::{Outcome, postgres, skip_without_root, wait_until};
use std::process::Command;

#[test]
fn subscribers_miss_nothing_when_the_machine_of_their_publisher_loses_power() {
    if skip_without_root() {
        return;
    }
    let (rack, stock) = (&Rack::up("f-slots"), subscriber("of-rack"));
    let shop = with_table(rack, "shop");
    rack.run(0, "setting set wal_level=logical --restart --project shop");
    rack.place(&shop, 1, 1);
    let mut session = rack.session(0, &shop);
    session.must("alter role current_user replication; create publication p for table t");
    for slot in ["live", "resting"] {
        session.must(&format!("select pg_create_logical_replication_slot('{slot}', 'test_decoding')"));
    }
    let authority = stock.dir.with_file_name("authority.pem");
    std::fs::write(&authority, std::fs::read(rack.machines[0].cluster.dir.join("storage/credentials/ca.crt")).unwrap()).unwrap();
    let source = format!("{}&sslrootcert={}", shop.uri, authority.display());
    rack.networks[0].run(|| stock.start());
    stock.sql("create table t (id bigint primary key)");
    stock.sql(&format!("create subscription s connection '{source}' publication p"));
    let receive = |slot: &str| {
        let mut command = Command::new(postgres::program("pg_recvlogical"));
        command.args(["-d", &source]);
        rack.networks[0].run(|| Receiver::start(command, slot, stock.dir.with_file_name(slot)))
    };
    let live = receive("live");
    wait_until("the first copy is done", MINUTE, || stock.sql("select srsubstate from pg_subscription_rel") == "r");

    // The failover comes while the subscribers are at a transaction of several segments.
    session.must("insert into t select generate_series(1, 300000)");
    rack.strike(1, Fault::PowerOff);
    wait_until("a client commits again", 2 * MINUTE, || {
        matches!(rack.session(0, &shop).run("insert into t values (0) on conflict do nothing", MINUTE / 2), Outcome::Success(_))
    });
    wait_until("the subscriber has all rows", 3 * MINUTE, || stock.sql("select count(*) from t") == "300001");
    for receiver in [live, receive("resting")] {
        receiver.wait_for("id[bigint]:0\n");
        let text = receiver.text();
        assert_eq!(std::collections::BTreeSet::from_iter(text.lines().filter(|line| line.contains("INSERT"))).len(), 300_001);
    }
}
