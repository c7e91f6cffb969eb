//! Commands that need a database to themselves.

use super::super::new_role;
use super::{Address, branch};
use serde_json::json;

#[test]
fn backends_whose_clients_have_left_block_no_command() {
    let (platform, project) = branch("vacated", json!({}));
    ["owner", "visitor"].iter().for_each(|role| _ = new_role(platform, &project, role));
    for address in Address::both(platform, &project) {
        let mut owner = address.try_connect("user|owner|", "").unwrap();
        owner.run("create database a");
        for (database, command) in [
            ("a", "create database b template a"),
            ("template1", "create database c"),
            ("a", "alter database a rename to d"),
            ("b", "drop database b"),
            ("c", "drop database c with (force)"),
            ("d", "drop database d"),
        ] {
            // The owner may not end the visitor's backends.
            address.try_connect(&format!("user|visitor|database|{database}|"), "").unwrap().close();
            owner.run(command);
        }
    }
}

#[test]
fn a_client_of_a_dropped_database_does_not_go_on_in_a_new_one_of_that_name() {
    let (platform, project) = branch("recreated", json!({}));
    for address in Address::both(platform, &project) {
        let mut owner = address.connect();
        owner.run("create database shop");
        let [mut early, mut idle, mut busy] = [(); 3].map(|()| address.try_connect("database|shop|", "").unwrap());
        busy.run("begin");
        owner.run("drop database shop with (force)");
        let without_database = early.ask("select 1");
        owner.run("create database shop");
        for answer in [without_database, idle.ask("select 1"), busy.ask("select 1")] {
            assert!(answer.starts_with("57P01: terminating connection") && answer.ends_with("(closed)"), "{answer}");
        }
        owner.run("drop database shop");
    }
}
