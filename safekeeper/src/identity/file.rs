//! The files `identity` and `refused` in the data directory.

use super::runs::Runs;
use crate::error::{Error, Result};
use ironpage_daemon::{info, warn};
use ironpage_io::IoBuf;
use ironpage_io::fs::{self, File, Options};
use ironpage_io::sched::Class;
use ironpage_layout::NodeId;
use ironpage_layout::wire::witness::Mark;
use std::cell::Cell;
use std::path::{Path, PathBuf};

const IDENTITY: &str = "identity";
const REFUSED: &str = "refused";

pub struct IdentityFile {
    dir: PathBuf,
    node: NodeId,
    /// The newest moment that the file is known to have; [`Mark::NONE`] while there is no file.
    has: Cell<Mark>,
    /// Whether this process has made the file's name durable.
    is_name_durable: Cell<bool>,
}

impl IdentityFile {
    /// Reads the runs of safekeeper `node`. Fails if it was refused earlier, or if the disk is that of another one.
    pub async fn open(dir: &Path, node: NodeId) -> Result<(IdentityFile, Runs)> {
        let file = IdentityFile { dir: dir.to_path_buf(), node, has: Cell::new(Mark::NONE), is_name_durable: Cell::new(false) };
        // A single read may have gone wrong.
        let found = match file.read().await {
            Err(_) => file.read().await,
            found => found,
        };
        file.check_refusal(matches!(&found, Ok(Some(runs)) if runs.node == node)).await?;
        let runs = found?.unwrap_or(Runs::none(node));
        if runs.node != node {
            let why = format!("its disk belongs to safekeeper {}", runs.node);
            return Err(file.refuse(&why, "its own disk").await);
        }
        file.has.set(runs.mark());
        Ok((file, runs))
    }

    /// Writes the runs durably. A full disk only prevents this if there is no file yet.
    pub async fn store(&self, runs: &Runs) -> Result<()> {
        let (path, bytes) = (self.dir.join(IDENTITY), runs.encode());
        if self.is_name_durable.get() {
            // This never creates the file, which would hide that the directory was emptied.
            let file = File::open(&path, Options { write: true, class: Class::Wal, ..Options::default() }).await?;
            file.write_durable_at(IoBuf::copy_of(&bytes), 0).await.0?;
        } else {
            if fs::exists(&path).await? {
                // An earlier process may have created the file, and failed to flush the directory.
                fs::sync_dir_anew(&self.dir).await?;
            }
            fs::write_sector(&path, &bytes).await?;
            self.is_name_durable.set(true);
        }
        self.has.set(runs.mark());
        Ok(())
    }

    /// Whether the directory was removed, emptied or exchanged under this process. Errors of the disk prove none of these.
    pub async fn has_vanished(&self) -> bool {
        if self.has.get() == Mark::NONE {
            return matches!(fs::exists(&self.dir).await, Ok(false));
        }
        match self.read().await {
            Ok(found) => found.is_none_or(|runs| runs.node != self.node || runs.check(self.has.get()).is_err()),
            Err(_) => false,
        }
    }

    /// Keeps this safekeeper from starting on this disk again. Returns the error with which it ends.
    pub async fn refuse(&self, why: &str, right_disk: &str) -> Error {
        let (node, path) = (self.node, self.dir.join(REFUSED));
        let text = format!(
            "safekeeper {node} refuses to run in {}: {why}. It may have forgotten votes and commits, so it could lose data. Run \
             `ironpage safekeeper replace {node}`, or put {right_disk} back.",
            self.dir.display()
        );
        if let Err(error) = fs::write_atomic(&path, format!("{text}\n").as_bytes()).await {
            warn!("the refusal is not stored, so the next start has to find its reason again: {error}");
        }
        Error::Refused { text }
    }

    async fn check_refusal(&self, is_own_disk: bool) -> Result<()> {
        let path = self.dir.join(REFUSED);
        if !fs::exists(&path).await? {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&fs::read(&path).await?).trim().to_string();
        let refused = text.strip_prefix("safekeeper ").and_then(|rest| rest.split(' ').next()?.parse().ok()).map(NodeId);
        // A start with a wrong id has changed nothing else, and must not cost the owner its disk.
        if let Some(other) = refused.filter(|refused| is_own_disk && *refused != self.node) {
            info!("safekeeper {other} was refused on this disk, which is back with its owner");
            return Ok(fs::remove_file(&path).await?);
        }
        Err(Error::Refused { text: format!("{text} (This is from {}.)", path.display()) })
    }

    async fn read(&self) -> Result<Option<Runs>> {
        let path = self.dir.join(IDENTITY);
        match fs::read(&path).await {
            Ok(bytes) => Runs::decode(&bytes).map(Some).ok_or(Error::DamagedIdentity { path, node: self.node }),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
