//! Directories of a simulated disk: their current names, and the names that a power loss would leave.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::rc::Rc;

use super::Lost;
use super::inode::Inode;
use crate::error::Errno;

/// A file or a directory.
#[derive(Clone)]
pub(super) enum Node {
    File(Rc<RefCell<Inode>>),
    Dir(Rc<RefCell<Directory>>),
}

type Names = BTreeMap<OsString, Node>;

/// A name now refers to this node, or to nothing.
struct Change {
    /// Number of the change on its disk.
    number: u64,
    name: OsString,
    node: Option<Node>,
}

/// The names in one directory. A directory's own name is durable only once its parent has been flushed.
#[derive(Default)]
pub(super) struct Directory {
    names: Names,
    durable: Names,
    changes: Vec<Change>,
    /// Changes whose flush failed. Like the kernel, further flushes treat them as written and skip them. Only another change in
    /// this directory makes them pending again.
    forgotten: Vec<Change>,
}

fn apply(names: &mut Names, change: Change) {
    match change.node {
        Some(node) => names.insert(change.name, node),
        None => names.remove(&change.name),
    };
}

impl Node {
    pub(super) fn file(&self) -> Result<&Rc<RefCell<Inode>>, Errno> {
        match self {
            Self::File(inode) => Ok(inode),
            Self::Dir(_) => Err(Errno(libc::EISDIR)),
        }
    }

    pub(super) fn dir(&self) -> Result<&Rc<RefCell<Directory>>, Errno> {
        match self {
            Self::File(_) => Err(Errno(libc::ENOTDIR)),
            Self::Dir(directory) => Ok(directory),
        }
    }

    pub(super) fn size(&self) -> Result<u64, Errno> {
        Ok(self.file()?.borrow().current.len() as u64)
    }

    /// Bytes that take no more space if they are written.
    pub(super) fn space(&self) -> Result<u64, Errno> {
        Ok(self.file()?.borrow().space() as u64)
    }

    pub(super) fn read(&self, offset: u64, len: usize, to: impl FnMut(usize, &[u8])) -> Result<usize, Errno> {
        let (inode, offset) = (self.file()?.borrow(), usize::try_from(offset).unwrap_or(usize::MAX));
        if inode.has_bad_sector(offset, len) { Err(Errno(libc::EIO)) } else { Ok(inode.current.read(offset, len, to)) }
    }

    /// Whether a power loss could lose anything here.
    pub(super) fn has_unsynced(&self) -> bool {
        match self {
            Self::File(inode) => inode.borrow().has_unsynced(),
            Self::Dir(directory) => {
                let directory = directory.borrow();
                let changed = !directory.changes.is_empty() || !directory.forgotten.is_empty();
                changed || directory.names.values().any(Node::has_unsynced)
            }
        }
    }

    /// The power fails. `kept` decides about each unsynced part whether it survives.
    pub(super) fn crash(&self, kept: &mut dyn FnMut() -> bool, lost: &mut Lost) {
        match self {
            Self::File(inode) => inode.borrow_mut().crash(kept, lost),
            Self::Dir(directory) => {
                directory.borrow_mut().crash(kept);
                directory.borrow().names.values().for_each(|node| node.crash(kept, lost));
            }
        }
    }
}

impl Directory {
    pub(super) fn get(&self, name: &OsStr) -> Option<&Node> {
        self.names.get(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = (&OsString, &Node)> {
        self.names.iter()
    }

    pub(super) fn set(&mut self, number: u64, name: &OsStr, node: Option<Node>) {
        let change = || Change { number, name: name.into(), node: node.clone() };
        apply(&mut self.names, change());
        let before = std::mem::replace(&mut self.changes, std::mem::take(&mut self.forgotten));
        self.changes.extend(before);
        self.changes.push(change());
    }

    fn take(&mut self, number: u64) -> Vec<Change> {
        let count = self.changes.partition_point(|change| change.number <= number);
        self.changes.drain(..count).collect()
    }

    pub(super) fn sync(&mut self, number: u64) {
        for change in self.take(number) {
            apply(&mut self.durable, change);
        }
    }

    /// The sync of the changes up to `number` failed.
    pub(super) fn forget(&mut self, number: u64) {
        if self.changes.last().is_some_and(|change| change.number <= number) {
            let forgotten = self.take(number);
            self.forgotten.extend(forgotten);
        }
    }

    fn crash(&mut self, kept: &mut dyn FnMut() -> bool) {
        let mut lost = BTreeSet::new();
        for change in self.take(u64::MAX) {
            if kept() && !lost.contains(&change.name) {
                apply(&mut self.durable, change);
            } else {
                lost.insert(change.name);
            }
        }
        self.forgotten.clear();
        self.names = self.durable.clone();
    }
}
