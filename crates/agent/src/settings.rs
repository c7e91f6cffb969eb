//! Postgres's settings for an endpoint's size, quotas and owner.

use crate::record::Record;
use ironpage_agent_wire::{ADMINISTRATOR, Access};

/// Postgres keeps its last free connections for superusers, so the agent and the control plane always get in.
const RESERVED_CONNECTIONS: u32 = 8;
/// Their open sessions count like any others, and must not use up the connections of the proxy's clients.
const OWN_CONNECTIONS: u32 = 4;

/// Shared buffers cannot change while Postgres runs, so they follow the smallest size. The other settings only allow or assume memory,
/// and follow the largest size, to which the endpoint grows when it uses them.
pub fn of(Record { definition, access, .. }: &Record) -> Vec<(&'static str, String)> {
    let (memory, mib) = (definition.size.memory_mib, |amount: u32| format!("{amount}MB"));
    let cpus = definition.size.millicpus.max.div_ceil(1000);
    // The branch's own settings override these.
    let defaults = [
        ("effective_cache_size", mib(memory.max / 4 * 3)),
        ("maintenance_work_mem", mib((memory.max / 16).min(2048))),
        ("work_mem", mib((memory.max / 256).clamp(4, 256))),
        // The leader of a parallel query works too.
        ("max_parallel_workers_per_gather", (cpus - 1).min(4).to_string()),
    ];
    let mut settings = vec![
        ("shared_buffers", mib(memory.min / 4)),
        ("ironpage.defaults", defaults.map(|(name, value)| format!("{name}={value}")).join(",")),
        (
            "max_connections",
            (definition.connections_max + definition.pool.size + OWN_CONNECTIONS + RESERVED_CONNECTIONS).to_string(),
        ),
        ("superuser_reserved_connections", RESERVED_CONNECTIONS.to_string()),
        // Unlike the options of a connection, this may concern settings that only some versions have.
        ("ironpage.administrator", ADMINISTRATOR.into()),
    ];
    if let Some(ownership) = &definition.ownership {
        settings.extend([
            ("ironpage.first_role", ownership.first_role.clone()),
            // These only matter if the branch preloads pg_cron; compute-ext/shim/owner_cron.c explains them.
            ("cron.use_background_workers", "on".into()),
            ("cron.host", format!("{}/{}", definition.tenant, definition.branch)),
        ]);
        if let Some(adoption) = &ownership.adoption {
            settings.extend([
                ("ironpage.source_id", adoption.source_id.clone()),
                ("ironpage.first_database", adoption.first_database.clone()),
                ("ironpage.first_database_is_new", adoption.first_database_is_new.to_string()),
                ("ironpage.first_role_is_new", adoption.first_role_is_new.to_string()),
            ]);
        }
    }
    settings.extend((*access == Access::ReadOnly).then(|| ("default_transaction_read_only", "on".into())));
    settings
}
