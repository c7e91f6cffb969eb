//! A disk in memory that knows what a power loss would leave on it.
//!
//! A file's contents are durable once the file was synced after the change. A name, also that of a directory, is durable once the
//! directory that it lies in was synced.

use std::cell::{Cell, RefCell};
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use super::directory::{Directory, Node};
use super::inode::Inode;
use crate::buf::ALIGNMENT;
use crate::driver::random::SplitMix;
use crate::error::Errno;
use crate::fs::{Entry, Options, Stat};

/// A simulated disk. Clones share it, so that it outlives the core that used it.
#[derive(Clone, Default)]
pub struct Disk(Rc<State>);

/// What a power loss destroyed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lost {
    /// File changes that were lost, wholly or in part.
    pub changes: u64,
    /// File changes of which only a part survived.
    pub torn: u64,
}

#[derive(Default)]
struct State {
    root: Rc<RefCell<Directory>>,
    changes: Cell<u64>,
}

/// What the disk needs for a change of names or lengths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Needs {
    /// Room for one more name.
    Room,
    Nothing,
}

/// The disk calls this before each single change, and skips the change if it returns an error.
pub(super) type Gate<'a> = &'a mut dyn FnMut(Needs) -> Result<(), Errno>;

impl Disk {
    /// The size that every disk reports. Writes fail only because of [`super::Faults`], never because of this.
    pub const BYTES: u64 = 1 << 40;

    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty disk with one directory.
    #[cfg(test)]
    pub(crate) fn with_dir(path: &Path) -> Self {
        let disk = Self::new();
        disk.create_dir_all(path, &mut |_| Ok(())).unwrap();
        disk
    }

    /// The power fails. Any part of the unsynced data may be lost, down to single sectors of a write and single names in a
    /// directory, depending on `seed`. Returns what was lost. Call it only while no core uses the disk.
    pub fn crash(&self, seed: u64) -> Lost {
        let mut lost = Lost::default();
        let mut random = SplitMix(seed);
        self.root().crash(&mut || random.next().is_multiple_of(2), &mut lost);
        lost
    }

    /// Whether a power loss could lose anything now.
    pub fn has_unsynced(&self) -> bool {
        self.root().has_unsynced()
    }

    /// The lengths of all files that have a name.
    pub fn used_bytes(&self) -> u64 {
        let mut files = Vec::new();
        list(&self.root(), Path::new("/"), &mut files);
        files.iter().map(|(_, inode)| inode.borrow().current.len() as u64).sum()
    }

    /// Replaces this disk with a new, empty one.
    pub fn replace(&self) {
        *self.0.root.borrow_mut() = Directory::default();
    }

    /// The number of the last change.
    pub(super) fn changes(&self) -> u64 {
        self.0.changes.get()
    }

    fn next_change(&self) -> u64 {
        self.0.changes.set(self.changes() + 1);
        self.changes()
    }

    // Files.

    pub(super) fn write(&self, node: &Node, offset: u64, bytes: &[u8]) -> Result<(), Errno> {
        let offset = usize::try_from(offset).map_err(|_| Errno(libc::EFBIG))?;
        if !bytes.is_empty() {
            node.file()?.borrow_mut().write(self.next_change(), offset, bytes);
        }
        Ok(())
    }

    pub(super) fn set_len(&self, node: &Node, len: u64, gate: Gate<'_>) -> Result<(), Errno> {
        let len = usize::try_from(len).map_err(|_| Errno(libc::EFBIG))?;
        let inode = node.file()?;
        gate(Needs::Nothing)?;
        inode.borrow_mut().set_len(self.next_change(), len);
        Ok(())
    }

    pub(super) fn punch(&self, node: &Node, offset: u64, len: u64, gate: Gate<'_>) -> Result<(), Errno> {
        let number = |value| usize::try_from(value).map_err(|_| Errno(libc::EFBIG));
        let (offset, len, inode) = (number(offset)?, number(len)?, node.file()?);
        gate(Needs::Nothing)?;
        inode.borrow_mut().punch(self.next_change(), offset, len);
        Ok(())
    }

    /// Makes all changes up to that number durable.
    pub(super) fn sync(&self, node: &Node, changes: u64) {
        match node {
            Node::File(inode) => inode.borrow_mut().sync(changes),
            Node::Dir(directory) => directory.borrow_mut().sync(changes),
        }
    }

    /// A sync failed. These changes will never be written, and no later sync reports that.
    pub(super) fn forget(&self, node: &Node, changes: u64) {
        match node {
            Node::File(inode) => inode.borrow_mut().forget(changes),
            Node::Dir(directory) => directory.borrow_mut().forget(changes),
        }
    }

    /// Ends a write to a descriptor with O_DSYNC: makes its own bytes durable, or not if it failed.
    pub(super) fn end_written(&self, node: &Node, written: Range<usize>, succeeded: bool) -> Result<(), Errno> {
        let inode = &mut *node.file()?.borrow_mut();
        if succeeded {
            inode.sync_written(written)
        } else {
            inode.forget_written(written)
        }
        Ok(())
    }

    /// The medium decays: flips one bit that is stored in a file whose path `within` accepts. Returns the file, or `None` if
    /// there is none with any data.
    pub fn flip_bit(&self, seed: u64, within: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        let mut random = SplitMix(seed);
        let mut files = Vec::new();
        list(&self.root(), Path::new("/"), &mut files);
        files.retain(|(path, _)| within(path));
        let filled: Vec<(usize, usize)> = (0..files.len())
            .flat_map(|index| files[index].1.borrow().current.filled().into_iter().map(move |offset| (index, offset)))
            .collect();
        if filled.is_empty() {
            return None;
        }
        let (index, page) = filled[random.next() as usize % filled.len()];
        let (path, inode) = files.swap_remove(index);
        let inode = &mut *inode.borrow_mut();
        let (len, bit) = (inode.current.len(), 1 << (random.next() % 8));
        inode.flip_bit(page + random.next() as usize % (len - page).min(ALIGNMENT), bit);
        Some(path)
    }

    /// Lets every read of the sector at `offset` fail with EIO, until a write covers it. Returns false if there is no such file.
    pub fn break_sector(&self, path: &Path, offset: usize) -> bool {
        self.find(path).is_ok_and(|node| {
            node.file().is_ok_and(|inode| {
                inode.borrow_mut().break_sector(offset);
                true
            })
        })
    }

    // Names.

    fn root(&self) -> Node {
        Node::Dir(self.0.root.clone())
    }

    fn find(&self, path: &Path) -> Result<Node, Errno> {
        let mut node = self.root();
        for name in names_of(path) {
            let next = node.dir()?.borrow().get(name).cloned();
            node = next.ok_or(Errno(libc::ENOENT))?;
        }
        Ok(node)
    }

    /// The parent directory of `path`, and the name in it.
    fn place_of(&self, path: &Path) -> Result<(Rc<RefCell<Directory>>, OsString), Errno> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Err(Errno(libc::EBUSY)) };
        Ok((self.find(parent)?.dir()?.clone(), name.into()))
    }

    fn set(&self, directory: &RefCell<Directory>, name: &OsStr, node: Option<Node>) {
        directory.borrow_mut().set(self.next_change(), name, node);
    }

    pub(super) fn open(&self, path: &Path, options: &Options, gate: Gate<'_>) -> Result<Node, Errno> {
        let (directory, name) = self.place_of(path)?;
        let there = directory.borrow().get(&name).cloned();
        match there {
            Some(_) if options.create_new => Err(Errno(libc::EEXIST)),
            Some(node) => {
                node.file()?;
                if options.truncate {
                    self.set_len(&node, 0, gate)?;
                }
                Ok(node)
            }
            None if options.create || options.create_new => {
                gate(Needs::Room)?;
                let node = Node::File(Rc::new(RefCell::new(Inode::default())));
                self.set(&directory, &name, Some(node.clone()));
                Ok(node)
            }
            None => Err(Errno(libc::ENOENT)),
        }
    }

    pub(super) fn open_dir(&self, path: &Path) -> Result<Node, Errno> {
        let node = self.find(path)?;
        node.dir()?;
        Ok(node)
    }

    pub(super) fn rename(&self, from: &Path, to: &Path, gate: Gate<'_>) -> Result<(), Errno> {
        let ((old, old_name), (new, new_name)) = (self.place_of(from)?, self.place_of(to)?);
        let node = old.borrow().get(&old_name).cloned().ok_or(Errno(libc::ENOENT))?;
        let replaced = new.borrow().get(&new_name).cloned();
        if matches!(replaced, Some(Node::Dir(_))) {
            return Err(Errno(libc::EISDIR));
        }
        gate(if replaced.is_some() { Needs::Nothing } else { Needs::Room })?;
        self.set(&old, &old_name, None);
        self.set(&new, &new_name, Some(node));
        Ok(())
    }

    pub(super) fn hard_link(&self, from: &Path, to: &Path, gate: Gate<'_>) -> Result<(), Errno> {
        let (node, (directory, name)) = (self.find(from)?, self.place_of(to)?);
        node.file()?;
        if self.exists(to) {
            return Err(Errno(libc::EEXIST));
        }
        gate(Needs::Room)?;
        self.set(&directory, &name, Some(node));
        Ok(())
    }

    pub(super) fn stat(&self, path: &Path) -> Result<Stat, Errno> {
        let node = self.find(path)?;
        // The address differs between two runs with one seed, but callers can only compare it.
        let inode = Rc::as_ptr(node.file()?).addr() as u64;
        Ok(Stat { device: (0, 0), inode, length: node.size()? })
    }

    pub(super) fn entry(&self, path: &Path) -> Result<Entry, Errno> {
        Ok(match self.find(path)? {
            Node::Dir(_) => Entry::Directory,
            Node::File(inode) => Entry::File { length: inode.borrow().current.len() as u64 },
        })
    }

    pub(super) fn remove_file(&self, path: &Path, gate: Gate<'_>) -> Result<(), Errno> {
        let (directory, name) = self.place_of(path)?;
        directory.borrow().get(&name).ok_or(Errno(libc::ENOENT))?.file()?;
        gate(Needs::Nothing)?;
        self.set(&directory, &name, None);
        Ok(())
    }

    /// Removes one entry after the other, so after an error some of them may be gone.
    pub(super) fn remove_dir_all(&self, path: &Path, gate: Gate<'_>) -> Result<(), Errno> {
        let (parent, name) = self.place_of(path)?;
        let node = parent.borrow().get(&name).cloned().ok_or(Errno(libc::ENOENT))?;
        let within: Vec<(OsString, Node)> =
            node.dir()?.borrow().names().map(|(name, node)| (name.clone(), node.clone())).collect();
        for (name, node) in within {
            match node {
                Node::Dir(_) => self.remove_dir_all(&path.join(name), gate)?,
                Node::File(_) => self.remove_file(&path.join(name), gate)?,
            }
        }
        gate(Needs::Nothing)?;
        self.set(&parent, &name, None);
        Ok(())
    }

    pub(super) fn create_dir_all(&self, path: &Path, gate: Gate<'_>) -> Result<(), Errno> {
        let mut node = self.root();
        for name in names_of(path) {
            let directory = node.dir()?.clone();
            let there = directory.borrow().get(name).cloned();
            node = match there {
                Some(node) => node,
                None => {
                    gate(Needs::Room)?;
                    let new = Node::Dir(Rc::default());
                    self.set(&directory, name, Some(new.clone()));
                    new
                }
            };
        }
        node.dir().map(drop).map_err(|_| Errno(libc::EEXIST))
    }

    pub(super) fn read_dir(&self, path: &Path) -> Result<Vec<String>, Errno> {
        let node = self.find(path)?;
        let directory = node.dir()?.borrow();
        Ok(directory.names().map(|(name, _)| name.to_string_lossy().into_owned()).collect())
    }

    pub(super) fn exists(&self, path: &Path) -> bool {
        self.find(path).is_ok()
    }
}

fn names_of(path: &Path) -> impl Iterator<Item = &OsStr> {
    path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name),
        _ => None,
    })
}

/// Lists all files with their paths.
fn list(node: &Node, path: &Path, into: &mut Vec<(PathBuf, Rc<RefCell<Inode>>)>) {
    match node {
        Node::File(inode) => into.push((path.into(), inode.clone())),
        Node::Dir(directory) => directory.borrow().names().for_each(|(name, node)| list(node, &path.join(name), into)),
    }
}
