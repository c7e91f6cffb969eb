//! Joins the reads of neighbouring pages. A file has its pages in key order, so a scan needs only one read of the device for many.

use super::context::LayerKey;
use ironpage_io::fs::File;
use ironpage_io::futures::try_join_all;
use ironpage_io::sync::{OneSender, oneshot};
use ironpage_io::{IoBuf, spawn_named};
use ironpage_layout::layer::{BLOCK_SIZE, block_align_up};
use std::cell::RefCell;
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;

/// A read may include this many bytes that nobody wants, to save another read.
const GAP_BYTES_MAX: u64 = 16 << 10;
const JOINED_BYTES_MAX: u64 = 256 << 10;

/// The reads of one request that have not begun yet.
#[derive(Default)]
pub struct Neighbours(RefCell<Vec<Wish>>);

struct Wish {
    layer: LayerKey,
    file: Rc<File>,
    bytes: Range<u64>,
    answer: OneSender<IoBuf>,
}

impl Neighbours {
    /// Reads bytes of a layer together with those that are asked for before the current task waits. `None` if they have no
    /// neighbours, or if the read failed. The caller then reads them alone, so that it gets only its own errors.
    pub(super) async fn read(self: &Rc<Self>, layer: LayerKey, file: &Rc<File>, bytes: Range<u64>) -> Option<IoBuf> {
        let (answer, answered) = oneshot();
        if self.0.borrow().is_empty() {
            drop(spawn_named("neighbours", self.clone().read_all()));
        }
        self.0.borrow_mut().push(Wish { layer, file: file.clone(), bytes, answer });
        answered.await
    }

    async fn read_all(self: Rc<Self>) {
        let mut wishes = self.0.take();
        wishes.sort_by_key(|wish| (wish.layer, wish.bytes.start));
        let mut groups: Vec<(Range<u64>, Vec<Wish>)> = Vec::new();
        for wish in wishes {
            let (start, end) = (wish.bytes.start - wish.bytes.start % BLOCK_SIZE as u64, block_align_up(wish.bytes.end));
            match groups.last_mut() {
                Some((all, group))
                    if group[0].layer == wish.layer
                        && start <= all.end + GAP_BYTES_MAX
                        && end - all.start <= JOINED_BYTES_MAX =>
                {
                    all.end = all.end.max(end);
                    group.push(wish);
                }
                _ => groups.push((start..end, vec![wish])),
            }
        }
        groups.retain(|(_, group)| group.len() > 1);
        let Ok(_) = try_join_all(groups.into_iter().map(|(all, group)| read_group(all, group))).await;
    }
}

async fn read_group(all: Range<u64>, group: Vec<Wish>) -> Result<(), Infallible> {
    let mut buf = IoBuf::with_capacity((all.end - all.start) as usize);
    buf.set_len((all.end - all.start) as usize);
    if let (Ok(()), buf) = group[0].file.read_exact_at(buf, all.start).await {
        for Wish { bytes, answer, .. } in group {
            let _ = answer.send(IoBuf::copy_of(&buf[(bytes.start - all.start) as usize..(bytes.end - all.start) as usize]));
        }
    }
    Ok(())
}
