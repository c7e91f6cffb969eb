//! Clusters of earlier releases with later versions of Postgres. `tests/released/make-versions.sh` records the next one.

use super::clusters::unpack;
use crate::versions::{ironpage, up, version_of};
use ironpage_tests::{Cluster, postgres};
use std::path::Path;

#[test]
fn tenants_of_later_versions_of_postgres_keep_their_data() {
    check("versions-2026-12-26", &[("v17", 17), ("main", 18)]);
    if postgres::available().contains(&16) {
        check("versions-2026-12-31", &[("main", 16)]);
    }
}

/// `endpoints` has the name and the version of each.
fn check(fixture: &str, endpoints: &[(&str, u32)]) {
    let cluster = Cluster::prepare(&format!("released-{fixture}"));
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("released/{fixture}.tar.zst")), &cluster.dir);
    up(&cluster, "");
    for &(endpoint, major) in endpoints {
        if endpoint != "main" {
            ironpage(&cluster, &format!("endpoint start {endpoint}"));
        }
        assert_eq!(version_of(&cluster, endpoint), major);
        cluster.sql_on(endpoint, "commit prepared 'waiting'");
        let query = "set enable_seqscan = off; \
            select count(*), sum(id), (select count(*) from t where numbers @> '{9}'), bt_index_check('t_pkey', true) from t";
        assert_eq!(cluster.sql_on(endpoint, query), "999|999992|2|");
    }
}
