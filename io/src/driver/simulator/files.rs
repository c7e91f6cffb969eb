//! Open files, and the file names on a machine's disk.

use std::cell::RefCell;
use std::os::fd::RawFd;
use std::path::Path;
use std::rc::Rc;

use super::Simulator;
use super::directory::Node;
use super::disk::{Disk, Gate};
use super::world::World;
use crate::driver::{Handle, Names};
use crate::error::Errno;
use crate::fs::{Entry, Options, Space, Stat};

#[derive(Clone)]
pub(super) struct OpenFile {
    pub(super) node: Node,
    pub(super) direct: bool,
    pub(super) dsync: bool,
    pub(super) writable: bool,
    /// The machine, once the file shares flushes with others of that machine.
    pub(super) shares_flushes_of: Option<usize>,
}

/// Closes a descriptor when dropped.
pub(super) struct Close {
    pub(super) world: Rc<RefCell<World>>,
    pub(super) fd: RawFd,
}

impl Drop for Close {
    fn drop(&mut self) {
        self.world.borrow_mut().close(self.fd);
    }
}

impl World {
    pub(super) fn file(&self, fd: RawFd) -> Result<OpenFile, Errno> {
        self.files.get(&fd).cloned().ok_or(Errno(libc::EBADF))
    }

    fn close(&mut self, fd: RawFd) {
        if self.files.remove(&fd).is_none() {
            self.close_socket(fd);
        }
    }
}

impl Simulator {
    /// The disk, while the core lives. A core that is being ended must not change it any more.
    fn disk(&self) -> Result<Disk, Errno> {
        let world = self.world.borrow();
        if world.is_ending(self.core) { Err(Errno(libc::EIO)) } else { Ok(world.machines[self.machine].disk.clone()) }
    }

    /// Changes names or lengths. Each change may fail.
    fn change<T>(&self, change: impl FnOnce(&Disk, Gate<'_>) -> Result<T, Errno>) -> Result<T, Errno> {
        change(&self.disk()?, &mut |needs| self.world.borrow_mut().may_change(self.core, needs))
    }

    /// Looks up names, which may fail.
    fn look<T>(&self, look: impl FnOnce(&Disk) -> Result<T, Errno>) -> Result<T, Errno> {
        let disk = self.disk()?;
        self.world.borrow_mut().may_read(self.core)?;
        look(&disk)
    }

    pub(super) fn handle(&self, fd: RawFd) -> Handle {
        Handle::driver(fd, Box::new(Close { world: self.world.clone(), fd }))
    }

    fn add(&self, file: OpenFile) -> Handle {
        let mut world = self.world.borrow_mut();
        let fd = world.next_fd();
        world.files.insert(fd, file);
        drop(world);
        self.handle(fd)
    }

    fn node(&self, handle: &Handle) -> Result<Node, Errno> {
        Ok(self.world.borrow().file(handle.raw())?.node)
    }
}

impl Names for Simulator {
    fn open(&mut self, path: &Path, options: &Options) -> Result<Handle, Errno> {
        self.look(|_| Ok(()))?;
        let node = self.change(|disk, gate| disk.open(path, options, gate))?;
        Ok(self.add(OpenFile {
            node,
            direct: options.direct,
            dsync: options.dsync,
            writable: options.write,
            shares_flushes_of: None,
        }))
    }

    fn open_dir(&mut self, path: &Path) -> Result<Handle, Errno> {
        let node = self.look(|disk| disk.open_dir(path))?;
        Ok(self.add(OpenFile { node, direct: false, dsync: false, writable: false, shares_flushes_of: None }))
    }

    fn size(&mut self, handle: &Handle) -> Result<u64, Errno> {
        self.node(handle)?.size()
    }

    fn set_len(&mut self, handle: &Handle, len: u64) -> Result<(), Errno> {
        let node = self.node(handle)?;
        self.change(|disk, gate| disk.set_len(&node, len, gate))
    }

    fn punch(&mut self, handle: &Handle, offset: u64, len: u64) -> Result<(), Errno> {
        let node = self.node(handle)?;
        self.change(|disk, gate| disk.punch(&node, offset, len, gate))
    }

    fn rename(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        self.change(|disk, gate| disk.rename(from, to, gate))
    }

    fn remove_file(&mut self, path: &Path) -> Result<(), Errno> {
        self.change(|disk, gate| disk.remove_file(path, gate))
    }

    fn hard_link(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        self.change(|disk, gate| disk.hard_link(from, to, gate))
    }

    fn entry(&mut self, path: &Path) -> Result<Entry, Errno> {
        self.look(|disk| disk.entry(path))
    }

    fn stat(&mut self, path: &Path) -> Result<Stat, Errno> {
        self.disk()?.stat(path)
    }

    fn remove_dir(&mut self, path: &Path) -> Result<(), Errno> {
        self.change(
            |disk, gate| {
                if disk.read_dir(path)?.is_empty() { disk.remove_dir_all(path, gate) } else { Err(Errno(libc::ENOTEMPTY)) }
            },
        )
    }

    fn remove_dir_all(&mut self, path: &Path) -> Result<(), Errno> {
        self.change(|disk, gate| disk.remove_dir_all(path, gate))
    }

    fn create_dir_all(&mut self, path: &Path) -> Result<(), Errno> {
        self.change(|disk, gate| disk.create_dir_all(path, gate))
    }

    fn read_dir(&mut self, path: &Path) -> Result<Vec<String>, Errno> {
        self.look(|disk| disk.read_dir(path))
    }

    fn exists(&mut self, path: &Path) -> Result<bool, Errno> {
        self.look(|disk| Ok(disk.exists(path)))
    }

    fn space(&mut self, _path: &Path) -> Result<Space, Errno> {
        let used = self.disk()?.used_bytes();
        Ok(Space { free_bytes: Disk::BYTES.saturating_sub(used), total_bytes: Disk::BYTES })
    }

    fn filesystem(&mut self, _path: &Path) -> String {
        "a simulated disk".into()
    }

    fn disk_of_shared_flushes(&mut self, handle: &Handle) -> Option<u64> {
        self.world.borrow_mut().files.get_mut(&handle.raw())?.shares_flushes_of = Some(self.machine);
        Some(0)
    }
}
