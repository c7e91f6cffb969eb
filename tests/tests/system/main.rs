//! Whole-system tests. Tests of refusals and names take a `Tenant` in a shared cluster, unless they stop daemons or need tenant
//! main. All others make their own `Cluster`. Several tests run at a time, except those that tests/suites.toml lists as `alone`.
//!
//! `IRONPAGE_SOAK=1` gives the long form: more rounds, more time. `IRONPAGE_TEST_CORES=N` runs every daemon on N cores, with
//! `--mib-per-core 0`, except in tests that choose the number themselves.

#![allow(clippy::disallowed_methods)]

mod bad_input;
mod bench;
mod branch_files;
mod branch_starts;
mod branches;
mod bucket;
mod cache;
mod clean_stops;
mod collection;
mod commits;
mod control;
mod copied_databases;
mod cores;
mod crash;
mod dependencies;
mod durability;
mod endpoint_settings;
mod endpoint_starts;
mod extension_wal;
mod failure_cases;
mod fencing;
mod first_steps;
mod follow;
mod import_export;
mod init_forks;
mod keeper;
mod lease;
mod load;
mod logical;
mod lone_daemon;
mod manual;
mod monitoring;
mod moving;
mod other_users;
mod pageservers;
mod planted;
mod quorum;
mod regression;
mod released;
mod replicas;
mod replication_origins;
mod rolling_upgrade;
mod safekeepers;
mod secure;
mod settings;
mod silent_safekeeper;
mod stopped_ingest;
mod subscriptions;
mod time_travel;
mod units;
mod upgrades;
mod vectored_reads;
mod versions;
mod waking;
mod wal_ends;

/// How often or how long something is done: the short form, and the long one.
fn amount<T>(short: T, soak: T) -> T {
    if std::env::var_os("IRONPAGE_SOAK").is_some() { soak } else { short }
}
