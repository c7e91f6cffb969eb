//! What a file remembers: its first failure, and writes whose futures were dropped.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use super::shared_flush::Disk;
use crate::driver::Handle;
use crate::error::IoError;
use crate::sync::Notify;

/// An open file, shared by its users and by the operations in flight on it.
pub(super) struct Shared {
    pub(super) handle: Handle,
    pub(super) path: Arc<Path>,
    pub(super) direct: bool,
    pub(super) dsync: bool,
    /// `None` if the file cannot share flushes.
    pub(super) disk: OnceCell<Option<Rc<Disk>>>,
    poison: RefCell<Option<Arc<IoError>>>,
    /// Ranges of abandoned writes that the kernel is still working on.
    fences: RefCell<Vec<Range<u64>>>,
    syncing: Cell<bool>,
    /// Notified when a fence is lifted or a sync ends.
    changed: Notify,
}

impl Shared {
    pub(super) fn new(handle: Handle, path: Arc<Path>, direct: bool, dsync: bool) -> Self {
        Self {
            handle,
            path,
            direct,
            dsync,
            disk: OnceCell::new(),
            poison: RefCell::default(),
            fences: RefCell::default(),
            syncing: Cell::new(false),
            changed: Notify::new(),
        }
    }

    /// Makes all later writes and syncs fail. After a failed write or sync nobody knows what is on the device. The kernel reports
    /// a failed write-back only once, so another attempt would report success for lost data.
    pub(super) fn poison(&self, reason: &IoError) {
        self.poison.borrow_mut().get_or_insert_with(|| Arc::new(reason.clone()));
    }

    pub(super) fn check(&self, operation: &'static str) -> Result<(), IoError> {
        match &*self.poison.borrow() {
            None => Ok(()),
            Some(reason) => Err(IoError::Poisoned { operation, path: self.path.clone(), reason: reason.clone() }),
        }
    }

    pub(super) fn is_poisoned(&self) -> bool {
        self.poison.borrow().is_some()
    }

    pub(super) fn fence(&self, range: Range<u64>) {
        self.fences.borrow_mut().push(range);
    }

    pub(super) fn lift_fence(&self, range: &Range<u64>) {
        let mut fences = self.fences.borrow_mut();
        if let Some(index) = fences.iter().position(|fence| fence == range) {
            fences.swap_remove(index);
        }
        drop(fences);
        self.changed.notify_all();
    }

    /// Whether an abandoned write touches `range`.
    pub(super) fn is_fenced(&self, range: &Range<u64>) -> bool {
        let overlaps = |fence: &Range<u64>| fence.start < range.end && range.start < fence.end;
        self.fences.borrow().iter().any(overlaps)
    }

    /// Waits until no abandoned write touches `range`.
    pub(super) async fn wait_for_fences(&self, range: Range<u64>) {
        loop {
            let changed = self.changed.notified();
            if !self.is_fenced(&range) {
                return;
            }
            changed.await;
        }
    }

    /// Waits for this caller's turn to sync. Only one sync may run at a time: if two overlap, the kernel reports a failed
    /// write-back to only one of them, and the other would acknowledge lost data.
    pub(super) async fn begin_sync(self: &Rc<Self>) -> SyncTurn {
        loop {
            let changed = self.changed.notified();
            if !self.syncing.replace(true) {
                return SyncTurn(self.clone());
            }
            changed.await;
        }
    }
}

/// Held by the operation itself, so that an abandoned sync keeps its turn until the kernel has finished.
pub(super) struct SyncTurn(Rc<Shared>);

impl Drop for SyncTurn {
    fn drop(&mut self) {
        self.0.syncing.set(false);
        self.0.changed.notify_all();
    }
}
