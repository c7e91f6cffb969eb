//! The largest size that the endpoints of an organisation may have.
//!
//! An endpoint's row keeps the size that was asked for, and the limit applies whenever it is read. So no request can race with a
//! change of the limit.

use crate::error::{Error, Result};
use crate::settings;
use crate::store::Session;
use ironpage_control_api::{Code, EndpointSettings, QuotaChange, SettingsChange};
use serde::Deserialize;

#[derive(Clone, Copy, Deserialize)]
pub struct LargestSize {
    pub max_cpu: Option<f64>,
    pub max_memory_mib: Option<u32>,
}

impl LargestSize {
    /// Refuses a request that asks for more.
    pub fn check(self, change: Option<&SettingsChange>) -> Result<()> {
        let Some(change) = change else { return Ok(()) };
        let cpu = self.max_cpu.filter(|most| change.min_cpu > Some(*most) || change.max_cpu > Some(*most));
        let mib = self.max_memory_mib.filter(|most| change.min_memory_mib.max(change.max_memory_mib) > Some(*most));
        let Some(most) = cpu.map(|cpu| format!("{cpu} CPU")).or(mib.map(|mib| format!("{mib} MiB of memory"))) else {
            return Ok(());
        };
        let help = "Choose a smaller size, or ask the server's administrator for more";
        Err(Error::new(Code::OverQuota, format!("the endpoints of this organisation may have {most} at most. {help}")))
    }

    pub fn applied_to(self, wanted: &EndpointSettings) -> EndpointSettings {
        let (cpu, mib) = (self.max_cpu.unwrap_or(f64::MAX), self.max_memory_mib.unwrap_or(u32::MAX));
        EndpointSettings {
            min_cpu: wanted.min_cpu.min(cpu),
            max_cpu: wanted.max_cpu.min(cpu),
            min_memory_mib: wanted.min_memory_mib.min(mib),
            max_memory_mib: wanted.max_memory_mib.min(mib),
            ..wanted.clone()
        }
    }
}

pub fn is_changed(change: &QuotaChange) -> bool {
    change.max_cpu.is_some() || change.max_memory_mib.is_some()
}

pub async fn change(db: &Session, organisation_id: &str, change: &QuotaChange) -> Result<()> {
    if let Some(cpu) = change.max_cpu {
        let cpu = cpu.map(|cpu| settings::cpu(settings::millicpus(cpu)));
        db.change("UPDATE organisations SET max_cpu = $2 WHERE id = $1", &[&organisation_id, &cpu]).await?;
    }
    if let Some(mib) = change.max_memory_mib {
        let statement = "UPDATE organisations SET max_memory_mib = $2::bigint WHERE id = $1";
        db.change(statement, &[&organisation_id, &mib.map(i64::from)]).await?;
    }
    Ok(())
}
