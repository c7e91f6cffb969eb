//! Stores the tenants' registers, which say which pageserver may change the bucket, and their copies of the metadata.
//!
//! `DIR/registers/<tenant>` is the register. `<tenant>.metadata` beside it has each branch's name, parent, ancestor and start, so
//! that a pageserver can rebuild branches that the bucket has not heard of. Both stay when the tenant is deleted: its generation
//! must never begin again.

#[cfg(test)]
mod tests;

use crate::error::{Error, Result};
use ironpage_bucket::generation::{accept, empty};
use ironpage_daemon::warn;
use ironpage_io::fs;
use ironpage_io::sync::Permits;
use ironpage_layout::TenantId;
use ironpage_layout::bucket::{Inventory, Register, Version};
use ironpage_layout::wire::WireError;
use ironpage_layout::wire::register::{Operation, RegisterReply, RegisterRequest};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Number of tenants whose registers can change at the same time.
const TURNS: usize = 16;

pub struct Registers {
    dir: PathBuf,
    /// Whether this process has made `dir` durable. A killed one may have created it without a flush.
    is_dir_durable: Cell<bool>,
    /// The tenants whose register this process has flushed, and has not begun to change since.
    durable: RefCell<BTreeSet<TenantId>>,
    process: u64,
    /// One permit each. Requests for one tenant always take the same.
    turns: [Permits; TURNS],
}

impl Registers {
    pub fn below(data_dir: &Path) -> Registers {
        Registers {
            dir: data_dir.join("registers"),
            is_dir_durable: Cell::new(false),
            durable: RefCell::default(),
            process: ironpage_io::random(),
            turns: std::array::from_fn(|_| Permits::new(1)),
        }
    }

    /// Carries out a request. Returns the reply, and the bytes that follow it.
    pub async fn serve(&self, request: &RegisterRequest, metadata: &[u8]) -> Result<(RegisterReply, Vec<u8>)> {
        let RegisterRequest { tenant, operation, register: wanted, .. } = *request;
        let _turn = self.turns[usize::from(tenant.0[0]) % TURNS].take().await;
        let (mut held, mut bytes) = (self.read(tenant).await?, Vec::new());
        match operation {
            Operation::Fetch if held.is_some_and(|held| held.metadata != Version::default()) => {
                bytes = self.read_metadata(tenant).await?;
            }
            Operation::List if fs::exists(&self.dir).await? => {
                let names = fs::read_dir(&self.dir).await?;
                bytes = names.iter().filter_map(|name| name.parse().ok()).flat_map(|TenantId(id)| id).collect();
            }
            Operation::Read | Operation::Fetch | Operation::List => {}
            Operation::Write | Operation::Create => {
                let may_create = operation == Operation::Create && request.process == self.process;
                if let Some(before) = held.or(may_create.then(|| empty(wanted)))
                    && let Some(after) = accept(before, wanted)
                {
                    self.write(tenant, after, (after.metadata > before.metadata).then_some(metadata)).await?;
                    held = Some(after);
                }
            }
        }
        // A killed process or a failed write may have left a register that can be read, but would not survive a power loss.
        if let Some(held) = held.filter(|_| !self.durable.borrow().contains(&tenant)) {
            self.write(tenant, held, None).await?;
        }
        Ok((RegisterReply { register: held, process: self.process, length: (bytes.len() as u32).into() }, bytes))
    }

    /// A damaged register counts as lost.
    async fn read(&self, tenant: TenantId) -> Result<Option<Register>> {
        let path = self.dir.join(tenant.to_string());
        if !fs::exists(&path).await? {
            return Ok(None);
        }
        let register = Register::decode(tenant, &fs::read(&path).await?);
        if register.is_none() {
            warn!("{} is damaged; the pageserver replaces it once all other members answer", path.display());
        }
        Ok(register)
    }

    /// A copy that is missing or unreadable is sent as an empty one, so the pageserver finds it damaged, and replaces it.
    async fn read_metadata(&self, tenant: TenantId) -> Result<Vec<u8>> {
        match fs::read(self.metadata_path(tenant)).await.map_err(Error::from) {
            Err(error) if error.is_damage() => {
                warn!("{error}; the pageserver's scrub replaces the file");
                Ok(Vec::new())
            }
            read => read,
        }
    }

    async fn write(&self, tenant: TenantId, register: Register, metadata: Option<&[u8]>) -> Result<()> {
        if !self.is_dir_durable.get() {
            fs::create_dir_all(&self.dir).await?;
            for dir in self.dir.ancestors().take(2) {
                fs::sync_dir_anew(dir).await?;
            }
            self.is_dir_durable.set(true);
        }
        if let Some(bytes) = metadata {
            let new = Inventory::decode(bytes)
                .ok()
                .filter(|new| new.tenant == tenant)
                .ok_or_else(|| bad("its metadata does not decode"))?;
            let path = self.metadata_path(tenant);
            match fs::write_atomic(&path, bytes).await {
                // A restarted pageserver sends the same records again, and must get its generation to free this disk.
                Err(error) if error.is_refused_for_space() => {
                    if !fs::read(&path).await.is_ok_and(|old| Inventory::decode(&old).is_ok_and(|old| old.records == new.records))
                    {
                        return Err(error.into());
                    }
                }
                written => written?,
            }
        }
        self.durable.borrow_mut().remove(&tenant);
        fs::write_sector(self.dir.join(tenant.to_string()), &register.encode(tenant)).await?;
        self.durable.borrow_mut().insert(tenant);
        Ok(())
    }

    fn metadata_path(&self, tenant: TenantId) -> PathBuf {
        self.dir.join(format!("{tenant}.metadata"))
    }
}

fn bad(why: &'static str) -> Error {
    WireError::BadPayload { what: "RegisterRequest", why }.into()
}
