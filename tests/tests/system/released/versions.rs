//! Clusters of earlier releases with later versions of Postgres. `tests/released/make-versions.sh` records the next one.

use super::clusters::unpack;
use crate::versions::{ironpage, up, version_of};
use ironpage_tests::Cluster;
use std::path::Path;

#[test]
fn tenants_of_later_versions_of_postgres_keep_their_data() {
    let cluster = Cluster::prepare("released-versions");
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("released/versions-2026-12-26.tar.zst"), &cluster.dir);
    up(&cluster, "");
    ironpage(&cluster, "endpoint start v17");
    for (endpoint, major) in [("v17", 17), ("main", 18)] {
        assert_eq!(version_of(&cluster, endpoint), major);
        cluster.sql_on(endpoint, "commit prepared 'waiting'");
        let query = "set enable_seqscan = off; \
            select count(*), sum(id), (select count(*) from t where numbers @> '{9}'), bt_index_check('t_pkey', true) from t";
        assert_eq!(cluster.sql_on(endpoint, query), "999|999992|2|");
    }
}
