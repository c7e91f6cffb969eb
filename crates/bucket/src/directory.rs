//! A bucket in a directory. Each object is a file whose path is its key, so ordinary tools can copy it to a store and back.

mod content;
mod listing;
mod staging;

use crate::{Executor, Failure, Page, Pending, Put};
use bytes::Bytes;
use ironpage_io::fs::{self, Entry};
use ironpage_io::{Errno, IoError};
use staging::Staging;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Never creates its root: if that is missing, a disk may not be mounted.
pub struct Directory {
    root: PathBuf,
    staging: Staging,
    /// Whether all names in a directory are durable. A change removes the entry, so a flush that began earlier does not count.
    flushed: RefCell<BTreeMap<PathBuf, Rc<Cell<bool>>>>,
}

impl Executor for Directory {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes, how: Put) -> Pending<'a, ()> {
        Box::pin(async move {
            let (path, staged) = (self.path(key).await?, self.staging.reserve().await?);
            let result = async {
                content::write(staged.path(), bytes, how).await?;
                self.publish(staged.path(), &path, how).await
            };
            let result = result.await;
            staged.remove().await;
            result
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Pending<'a, Bytes> {
        Box::pin(async move {
            let path = self.path(key).await?;
            let Some(Entry::File { .. }) = if_there(fs::entry(&path).await)? else { return Err(Failure::NotFound) };
            // Reading an object back confirms it, but its writer may have been killed before the name was durable.
            if range.is_none() {
                if_there(self.flush_above(&path).await)?;
            }
            if_there(content::read(&path, range).await)?.ok_or(Failure::NotFound)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, next: Option<&'a str>) -> Pending<'a, Page> {
        Box::pin(async move {
            self.check_root().await?;
            let page = listing::page(&self.root, prefix, next).await?;
            self.check_root().await.map(|()| page)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            let path = self.path(key).await?;
            if_there(fs::remove_file(&path).await)?;
            for dir in self.above(&path).filter(|dir| *dir != self.root) {
                if fs::remove_dir(dir).await.is_err() {
                    break;
                }
                self.flushed.borrow_mut().remove(dir);
            }
            ironpage_io::yield_now().await;
            Ok(())
        })
    }

    fn link<'a>(&'a self, key: &'a str, file: &'a Path) -> Pending<'a, bool> {
        Box::pin(async move {
            let (path, staged) = (self.path(key).await?, self.staging.reserve().await?);
            let result = match fs::hard_link(file, staged.path()).await {
                Ok(()) => self.publish(staged.path(), &path, Put::Replace).await.map(|()| true),
                Err(_) => Ok(false),
            };
            staged.remove().await;
            result
        })
    }
}

impl Directory {
    pub fn new(root: PathBuf) -> Directory {
        Directory { staging: Staging::new(&root), root, flushed: RefCell::default() }
    }

    async fn path(&self, key: &str) -> Result<PathBuf, Failure> {
        if !key.split('/').all(is_part_of_key) {
            return Err(Failure::Refused("a directory cannot store an object with this name".into()));
        }
        self.check_root().await.map(|()| self.root.join(key))
    }

    async fn check_root(&self) -> Result<(), Failure> {
        match if_there(fs::entry(&self.root).await)? {
            Some(Entry::Directory) => Ok(()),
            _ => Err(Failure::Refused(format!("there is no directory {}: check that its disk is mounted", self.root.display()))),
        }
    }

    /// Gives a complete file its name in the bucket.
    async fn publish(&self, staged: &Path, path: &Path, how: Put) -> Result<(), Failure> {
        let dir = path.parent().unwrap_or(&self.root);
        if !fs::exists(dir).await? {
            self.check_root().await?;
            self.above(path).for_each(|dir| drop(self.flushed.borrow_mut().remove(dir)));
            fs::create_dir_all(dir).await?;
        }
        // Unlike a rename, a link never replaces a file. Some file systems have no links.
        let result = match how {
            Put::New if fs::hard_link(staged, path).await.is_ok() => Ok(()),
            Put::New if fs::exists(path).await? => Err(Failure::Exists),
            _ => Ok(fs::rename(staged, path).await?),
        };
        if how != Put::Fleeting {
            self.flushed.borrow_mut().remove(dir);
            self.flush_above(path).await?;
        }
        result
    }

    async fn flush_above(&self, path: &Path) -> Result<(), IoError> {
        for dir in self.above(path) {
            let is_flushed = self.flushed.borrow_mut().entry(dir.into()).or_default().clone();
            if !is_flushed.get() {
                match fs::sync_dir(dir).await {
                    // Read-only and some network file systems cannot flush directories.
                    Err(error) if matches!(error.errno(), Some(Errno(libc::EINVAL))) => {}
                    flushed => flushed?,
                }
                is_flushed.set(true);
            }
        }
        Ok(())
    }

    /// The directories from that of `path` up to the root.
    fn above<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        path.ancestors().skip(1).take_while(|dir| dir.starts_with(&self.root))
    }
}

fn is_part_of_key(name: &str) -> bool {
    !["", ".", "..", "lost+found", staging::DIR_NAME].contains(&name)
}

fn if_there<T>(result: Result<T, IoError>) -> Result<Option<T>, IoError> {
    match result {
        Err(error) if matches!(error.errno(), Some(Errno(libc::ENOENT | libc::ENOTDIR))) => Ok(None),
        result => result.map(Some),
    }
}

impl From<IoError> for Failure {
    fn from(error: IoError) -> Failure {
        match error.errno() {
            _ if error.is_no_space() => Failure::Refused(format!("{error}: free some space on the bucket's disk")),
            Some(Errno(libc::EACCES | libc::EPERM | libc::EROFS)) => {
                Failure::Refused(format!("{error}: check the directory's owner, and how its disk is mounted"))
            }
            _ => Failure::Passing(error.to_string()),
        }
    }
}
