//! Background work that fails, or falls behind.

use crate::world::{BLOCKS, MINUTE, Machine, TABLE_BYTES, TENANT, World, postgres_now};
use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
use ironpage_io::time::{now, sleep};
use ironpage_io::{fs, run_on};
use ironpage_pageserver::store::{Progress, StoreConfig};
use std::time::Duration;

#[test]
fn ten_minutes_of_failing_writes_leave_no_files_and_everything_recovers() {
    for faults in [Faults { disk_full: true, ..Faults::default() }, Faults { failed_writes: 1000, ..Faults::default() }] {
        Machine::new().run(async move |world| {
            world.import("main", 0).await;
            world.keep(MINUTE).await;
            world.write("main", 0..BLOCKS, 1).await;
            world.faults.set(faults);
            world.commit("main", 0..BLOCKS, 2, postgres_now()).await;
            let timeline = world.timeline("main");
            assert!(timeline.store().backlog().merge_bytes > 0, "compaction has not begun yet");
            for _ in 0..10 {
                sleep(MINUTE).await;
                let files = fs::read_dir(format!("/data/{TENANT}/{}/layers", timeline.id())).await.unwrap();
                assert_eq!(files.len(), timeline.store().layers().all().count(), "{files:?}");
                assert_eq!(world.editions("main").await, [2]);
                assert!(!world.troubles().is_empty() && timeline.store().backlog().failure.is_some());
            }
            assert!(timeline.store().delay().is_some(), "flushes fail too");
            // Compaction and collection each try every 10 s at most, after their first few attempts.
            let attempts = world.counter("main", "store_compaction_failures");
            assert!((20..=130).contains(&attempts), "{attempts} attempts");
            world.faults.set(Faults::default());
            world.eventually("all is well", || world.troubles().is_empty()).await;
            world.shrinks_to(1).await;
            assert_eq!(world.editions("main").await, [2]);
        });
    }
}

#[test]
fn ingest_slows_down_in_proportion_to_what_waits_for_compaction() {
    let main = async || {
        // Without `Branches::start`, nothing compacts but this test.
        let world =
            World::open("/data".into(), StoreConfig { memory_bytes_max: TABLE_BYTES as usize, ..StoreConfig::default() }).await;
        world.import("main", 0).await;
        let timeline = world.timeline("main");
        let catch_up = async || while timeline.compact().await.unwrap() == Progress::Stepped {};
        let pause_per_mb = async || {
            let begun = now();
            timeline.store().pace(1_000_000).await;
            begun.elapsed()
        };
        catch_up().await;
        let mut pauses = Vec::new();
        for edition in 1..=22 {
            world.write("main", 0..BLOCKS, edition).await;
            pauses.push(pause_per_mb().await.as_millis());
        }
        assert!(pauses[2] == 0 && pauses[21] == 500 && world.counter("main", "store_ingest_paused_us") > 0, "{pauses:?}");
        assert!(pauses[4..17].array_windows().all(|[a, b]| (25..40).contains(&(b - a))), "{pauses:?}");
        catch_up().await;
        assert_eq!((pause_per_mb().await, world.editions("main").await), (Duration::ZERO, vec![22]));
    };
    run_on(Box::new(Simulator::new(1, Disk::new(), Faults::default())), main).unwrap();
}
