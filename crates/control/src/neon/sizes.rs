//! Neon's compute units and its timeout, as the settings of an endpoint.

use super::Result;
use super::request::Request;
use crate::error::Error;
use ironpage_control_api::{EndpointSettings, SettingsChange};
use serde_json::{Value, json};

/// A compute unit is one CPU with this much memory.
const UNIT_MIB: f64 = 4096.0;
/// With these bounds, the CPUs and the memory fit those of our API.
const UNITS: std::ops::RangeInclusive<f64> = 0.1..=1024.0;
/// Neon's name for endpoints that autoscale, as all of ours do.
pub const PROVISIONER: &str = "k8s-neonvm";
const TIMEOUT_NEVER: i64 = -1;
const TIMEOUT_DEFAULT: i64 = 0;

pub struct Sizes {
    pub change: SettingsChange,
    /// The request asks for the default timeout. A new endpoint gets that anyway.
    pub resets_timeout: bool,
}

/// Takes the fields of the object at `place`.
pub fn take(request: &mut Request, place: &str) -> Result<Sizes> {
    let mut units = |field: &str| -> Result<Option<f64>> {
        match request.take(&format!("{place}.{field}"))? {
            Some(units) if !UNITS.contains(&units) => {
                Err(Error::invalid(format!("{place}.{field} must be from {} to {}", UNITS.start(), UNITS.end())).into())
            }
            units => Ok(units),
        }
    };
    let (min_cpu, max_cpu) = (units("autoscaling_limit_min_cu")?, units("autoscaling_limit_max_cu")?);
    let [min_memory_mib, max_memory_mib] = [min_cpu, max_cpu].map(|units| units.map(|units| (units * UNIT_MIB) as u32));
    let field = format!("{place}.suspend_timeout_seconds");
    let timeout = request.take(&field)?;
    let suspend_seconds = match timeout {
        None | Some(TIMEOUT_DEFAULT) => None,
        Some(TIMEOUT_NEVER) => Some(0),
        Some(seconds) => Some(u32::try_from(seconds).map_err(|_| Error::invalid(format!("{field} must be -1, 0 or seconds")))?),
    };
    request.allow_only(&format!("{place}.provisioner"), PROVISIONER)?;
    let change =
        SettingsChange { min_cpu, max_cpu, min_memory_mib, max_memory_mib, suspend_seconds, ..SettingsChange::default() };
    Ok(Sizes { change, resets_timeout: timeout == Some(TIMEOUT_DEFAULT) })
}

pub fn shown(settings: &EndpointSettings) -> Value {
    json!({
        "autoscaling_limit_min_cu": settings.min_cpu,
        "autoscaling_limit_max_cu": settings.max_cpu,
        "suspend_timeout_seconds": if settings.suspend_seconds == 0 { TIMEOUT_NEVER } else { settings.suspend_seconds.into() },
    })
}
