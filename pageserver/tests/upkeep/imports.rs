//! Compaction of imports, whose versions all have the same LSN.

use crate::world::{BLOCKS, Machine, TABLE};
use ironpage_layout::Fork;

/// There are too many tiers for one merge, so an early size gets into a file that is newer than that of the last size.
#[test]
fn an_imported_table_keeps_its_last_size_when_its_early_files_are_merged() {
    let mut machine = Machine::new();
    machine.config.memory_bytes_max = 20 << 10;
    machine.run(async |world| {
        world.import("main", 1).await;
        assert!(world.counter("main", "store_flushes") > 40);
        world.eventually("all is merged", || world.timeline("main").store().backlog().merge_bytes == 0).await;
    });
    machine.run(async |world| {
        assert_eq!(world.timeline("main").head().unwrap().relation_blocks(TABLE, Fork::Main), Some(BLOCKS));
        assert_eq!(world.editions("main").await, [1]);
    });
}
