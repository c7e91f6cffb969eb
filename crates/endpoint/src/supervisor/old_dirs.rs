//! Removes the data directories of earlier starts.

use super::Supervisor;
use crate::paths::DataDir;
use crate::{basebackup, files, log};
use ironpage_branch_files::Directory;
use std::path::PathBuf;
use std::thread::JoinHandle;

impl Supervisor {
    /// Makes room by removing the caches of earlier starts, whose postmasters have ended. Files that belong to the
    /// branch stay until the new data directory has them. Removing a full cache takes time, so it happens in the
    /// background.
    pub(super) fn clear_other_data_dirs(&mut self, ours: &DataDir) {
        let old = self.other_data_dirs(ours);
        let is_whole = |path: &&PathBuf| self.whole_dirs.contains(path) || Directory::open(path).is_ok_and(|it| it.is_whole());
        self.whole_dirs = old.iter().filter(is_whole).cloned().collect();
        let directories = old.iter().flat_map(|path| basebackup::DIRECTORIES.map(|name| path.join(name)));
        // Files that extensions keep beside the shared tables belong to the branch.
        let directories: Vec<_> = directories.filter(|path| !path.ends_with("global")).collect();
        self.remove_in_background(directories);
    }

    /// Removes what earlier starts left.
    pub(super) fn remove_other_data_dirs(&mut self, ours: &DataDir) {
        let old = self.other_data_dirs(ours);
        self.remove_in_background(old);
    }

    fn other_data_dirs(&self, ours: &DataDir) -> Vec<PathBuf> {
        self.endpoint.paths.data_dirs().into_iter().filter(|path| *path != ours.path).collect()
    }

    fn remove_in_background(&mut self, paths: Vec<PathBuf>) {
        let before = self.clearing.take();
        self.clearing = Some(std::thread::spawn(move || {
            // Two threads that remove the same tree would get in each other's way.
            let _ = before.map(JoinHandle::join);
            // Backends of a killed postmaster may still write there. The next start removes what is left.
            if let Err(error) = files::remove_all_untrusted(&paths) {
                log::write(log::Level::Warn, &error.to_string());
            }
        }));
    }
}
