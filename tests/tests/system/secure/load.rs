//! pgbench with a new session for each transaction. Each session needs a new connection to the pageserver.

use super::wait_for;
use crate::amount;
use ironpage_tests::{Cluster, signal};
use std::process::{Child, Stdio};

const SCRIPT: &str = "\\set id random(1, 1000)
insert into ledger select count(*) from wide where id = :id;
";

/// Runs until it is finished or dropped.
pub struct Load<'a> {
    cluster: &'a Cluster,
    pgbench: Option<Child>,
    postmaster: Option<i32>,
}

impl Load<'_> {
    pub fn start(cluster: &Cluster) -> Load<'_> {
        cluster.sql(
            "create table ledger (found int); create table wide (id int primary key, filler text) with (fillfactor = 10); \
             insert into wide select g, repeat('x', 800) from generate_series(1, 1000) g",
        );
        // Each row has its own page, few pages fit the buffers, and every read of a page goes to the pageserver.
        cluster.set_and_restart(&[("shared_buffers", "1MB"), ("ironpage.paranoid", "on")]);
        let script = cluster.dir.join("script.sql");
        std::fs::write(&script, SCRIPT).unwrap();
        let mut pgbench = cluster.client("pgbench", "main");
        pgbench.args(["-n", "-C", "-c", "2", "-R", amount("6", "50"), "-T", "3600", "-f"]).arg(script).arg("postgres");
        let pgbench = Some(pgbench.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let load = Load { cluster, pgbench, postmaster: cluster.process("postgres", "main").pid };
        load.wait_for_progress();
        load
    }

    /// Waits for several more commits, and for more reads from the pageserver.
    pub fn wait_for_progress(&self) {
        let mut session = self.cluster.session();
        let mut count = || session.must("select count(*) from ledger").parse::<u64>().unwrap();
        // In the other order, all these commits could come before the counter is read.
        let (reads, before) = (self.cluster.pageserver_counter("getpages"), count());
        wait_for("pgbench commits", || count() >= before + 4);
        assert!(self.cluster.pageserver_counter("getpages") > reads);
    }

    /// Checks that no transaction has failed, and that all are there.
    pub fn finish(mut self) {
        let pgbench = self.pgbench.take().unwrap();
        // pgbench takes this for the end of its time, and reports.
        signal(pgbench.id() as i32, libc::SIGALRM);
        let output = pgbench.wait_with_output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && report.contains("number of failed transactions: 0 "), "{output:?}");
        let processed = format!("actually processed: {}\n", self.cluster.sql("select sum(found) from ledger"));
        assert!(report.contains(&processed), "{processed} is not in {report}");
        assert_eq!(self.cluster.process("postgres", "main").pid, self.postmaster);
    }
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        if let Some(mut pgbench) = self.pgbench.take() {
            let _ = pgbench.kill();
            eprintln!("pgbench: {:?}", pgbench.wait_with_output());
        }
    }
}
