//! Branches whose ancestors are deleted, or many.

use crate::world::{BLOCKS, MINUTE, Machine, TABLE_BYTES, World, postgres_now};
use ironpage_io::IoBuf;
use ironpage_io::time::sleep;
use ironpage_layout::{Key, Value};
use ironpage_pageserver::branches::Children;
use ironpage_pageserver::metadata::BranchKind::Branch;
use ironpage_pageserver::timeline::At;

/// Reads all pages of main, and returns their editions. Each page must take one read of the device, once the indexes are cached.
async fn read_cheaply(world: &World) -> Vec<u64> {
    world.editions("main").await;
    let before = world.counter("main", "store_pages_with_1_device_reads");
    let editions = world.editions("main").await;
    assert_eq!(world.counter("main", "store_pages_with_1_device_reads") - before, u64::from(BLOCKS));
    editions
}

#[test]
fn after_100_restores_a_read_costs_the_same_and_all_backups_can_be_deleted() {
    let (mut machine, expected) = (Machine::new(), || (0..=100).chain([0]).collect::<Vec<u64>>());
    let (first, backups) = machine.run(async |world| {
        world.import("main", 0).await;
        read_cheaply(world).await;
        let (mut first, mut backups) = (None, Vec::new());
        for block in 1..=100 {
            let wanted = world.write("main", block..block + 1, block.into()).await;
            first.get_or_insert(wanted);
            world.write("main", 0..2, 999).await;
            backups.push(world.branches.restore("main", "main", At::Lsn(wanted)).await.unwrap().backup.name.clone());
        }
        world.eventually("the chain is short", || world.timeline("main").bases().count() <= 4).await;
        (first.unwrap(), backups)
    });
    machine.run(async move |world| {
        assert_eq!(read_cheaply(world).await, expected());
        // A shorter chain of bases does not shorten the history.
        world.branch("early", "main", At::Lsn(first), Branch).await.unwrap();
        assert_eq!(world.editions("early").await, [0, 1, 0]);
        for name in backups.iter().map(String::as_str).chain(["early"]) {
            world.branches.delete("main", name, Children::Refuse).await.unwrap();
        }
    });
    machine.run(async |world| {
        world.eventually("only main has files", || world.branches.timelines().all().len() == 1).await;
        world.shrinks_to(1).await;
        sleep(MINUTE).await;
        assert_eq!(world.branches.state().branches().count(), 2, "main's first start needs the WAL of its last backup");
        world.write("main", 0..1, 0).await;
        world.eventually("only main is left", || world.branches.state().branches().count() == 1).await;
    });
    machine.run(async move |world| assert_eq!(read_cheaply(world).await, expected()));
}

#[test]
fn clones_of_old_imports_are_unharmed_and_all_other_space_is_freed() {
    let mut machine = Machine::new();
    // The clones a and b come from the same import.
    let clones = [("a", 2), ("b", 2), ("c", 5)];
    for night in 0..30 {
        machine.run(async move |world| {
            if night > 0 {
                world.branches.delete("main", "base", Children::Keep).await.unwrap();
            }
            world.import("base", night).await;
            for (name, _) in clones.into_iter().filter(|clone| clone.1 == night) {
                world.branch(name, "base", At::Head, Branch).await.unwrap();
                world.write(name, 0..1, 100).await;
            }
            if night < 29 {
                world.write("base", 0..BLOCKS, 200).await;
            }
            sleep(night as u32 % 3 * MINUTE / 20).await;
        });
    }
    machine.run(async move |world| {
        world.shrinks_to(3).await;
        for (name, night) in clones {
            assert_eq!(world.editions(name).await, [100, night]);
        }
        world.branches.delete("main", "a", Children::Refuse).await.unwrap();
        world.eventually("b has its own copy", || world.branches.state().branches().count() == 3).await;
        assert_eq!(world.editions("b").await, [100, 2]);
        world.branches.delete_tenant("main", Children::Include).await.unwrap();
        assert!(world.disk.used_bytes() < 16 << 10);
    });
}

#[test]
fn a_backup_whose_ingest_stopped_within_a_record_can_be_deleted() {
    Machine::new().run(async |world| {
        world.import("main", 0).await;
        let last = world.commit("main", 0..BLOCKS, 1, postgres_now()).await;
        world.timeline("main").store().put(Key::two_phase(9), last + 64, &Value::Tombstone);
        let backup = world.branches.restore("main", "main", At::Lsn(last)).await.unwrap().backup;
        world.branches.delete("main", &backup.name, Children::Refuse).await.unwrap();
        world.eventually("only main has files", || world.branches.timelines().all().len() == 1).await;
        assert_eq!(world.editions("main").await, [1]);
    });
}

#[test]
fn a_deleted_branch_that_stays_shared_frees_its_unlogged_tables() {
    Machine::new().run(async |world| {
        world.import("base", 0).await;
        for name in ["a", "b"] {
            world.branch(name, "base", At::Head, Branch).await.unwrap();
        }
        let (base, stops) = (world.timeline("base"), world.branches.clean_stops());
        let mut upload = stops.begin(base.tenant(), base.id()).await.unwrap();
        upload.append(IoBuf::zeroed(TABLE_BYTES as usize)).await.unwrap();
        stops.put_in_place(&upload, base.tenant(), base.id()).await.unwrap();
        world.branches.delete("main", "base", Children::Keep).await.unwrap();
        world.shrinks_to(1).await;
    });
}
