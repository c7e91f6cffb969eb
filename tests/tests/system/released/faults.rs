//! The pageserver ends while it compacts the files of an earlier release. This needs a build with fault points.

use super::clusters::{WITHOUT_WINDOW, branches, check, start_endpoints, unpack};
use super::{read, releases};
use crate::collection::{LONG, NOISE, files_in, set_history};
use ironpage_tests::{Cluster, eventually, wait_until};
use std::os::unix::process::ExitStatusExt;
use std::process::Child;

pub const COMPACTION_POINTS: [&str; 2] = ["compaction-written", "compaction-published"];
const STEPS_MAX: usize = 50;

/// A pageserver that the cluster does not know, and would not end.
struct Pageserver(Child);

impl Drop for Pageserver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn clusters_of_earlier_releases_survive_interrupted_compaction() {
    // Later releases have compacted their clusters themselves.
    for release in releases().into_iter().filter(|release| WITHOUT_WINDOW.iter().any(|name| release.ends_with(name))) {
        let cluster = Cluster::prepare("released-faults");
        unpack(&release.join("cluster.tar.zst"), &cluster.dir);
        let mut old = files_in(&cluster.dir);
        cluster.start();
        // A merge is due once every slot has enough new data. The checks do not look at this database.
        let table = |number| format!("create table ballast{number} as select {NOISE} from generate_series(1, 400) g;");
        cluster.try_sql_in("template1", &(0..48).map(table).collect::<String>()).unwrap();
        let (process, layers) = (cluster.nth("pageserver", 0), format!("{}/layers", cluster.branch("main").id));
        let mut line = cluster.command_of(&process);
        set_history(&cluster, "main", 0);
        cluster.kill(&process);
        old.retain(|file| file.exists() && file.parent().is_some_and(|dir| dir.ends_with(&layers)));
        let left = || old.iter().filter(|file| file.exists()).count();
        assert!(old.len() > 1, "{old:?}");

        // Each step is interrupted at both points, until one of them has replaced an old file.
        for point in COMPACTION_POINTS.iter().cycle().take(2 * STEPS_MAX).take_while(|_| left() == old.len()) {
            let mut pageserver = Pageserver(line.env("IRONPAGE_FAULT", point).spawn().expect("starting the pageserver"));
            let status = eventually(&format!("the pageserver ends at {point}"), LONG, || pageserver.0.try_wait().unwrap());
            assert_eq!(status.signal(), Some(libc::SIGABRT), "{point}");
            assert!(read(&process.log).trim_end().ends_with(&format!("fault point {point}: the process ends here")), "{point}");
        }
        assert!((1..old.len()).contains(&left()), "compaction is not half-way: {} of {old:?} are left", left());

        cluster.start();
        wait_until("compaction has replaced all old files of branch main", LONG, || left() == 0);
        assert_eq!(branches(&cluster), read(&release.join("branches.txt")));
        cluster.must(&["down"]);
        cluster.start();
        start_endpoints(&cluster);
        check(&cluster, &release);
        assert_eq!(cluster.pageserver_counter("store_compaction_failures"), 0);
    }
}
