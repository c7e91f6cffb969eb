//! Decides which settings and preloaded libraries a project may choose.
//!
//! A setting of the whole server also applies to superusers, so this list has none that names a file or a program, changes what a
//! name means, or weakens a check. Nor does it have those on which the storage or the endpoint's size rely.

use super::LIBRARIES;
use crate::accounts::preferences::ALLOWED_EXTENSIONS;
use crate::error::{Error, Result, quoted};
use ironpage_control_api::{PostgresSetting, PostgresSettingsChange};
use std::collections::BTreeSet;

/// A final `*` stands for any ending. docs/guides/owner.md sums this up.
const NAMES: [&str; 6] = [
    // Formats and defaults of sessions.
    "bytea_output client_min_messages datestyle default_text_search_config default_toast_compression default_transaction_isolation \
     extra_float_digits intervalstyle lc_monetary lc_numeric lc_time timezone xmloption",
    // Timeouts.
    "deadlock_timeout idle_in_transaction_session_timeout idle_session_timeout lock_timeout statement_timeout transaction_timeout",
    // The planner.
    "constraint_exclusion cpu_* cursor_tuple_fraction default_statistics_target effective_cache_size enable_* from_collapse_limit \
     geqo* jit jit_above_cost jit_inline_above_cost jit_optimize_above_cost join_collapse_limit min_parallel_* parallel_* \
     plan_cache_mode random_page_cost seq_page_cost",
    // Memory, parallel queries and vacuum.
    "gin_pending_list_limit hash_mem_multiplier maintenance_work_mem max_parallel_maintenance_workers max_parallel_workers \
     max_parallel_workers_per_gather temp_buffers temp_file_limit work_mem autovacuum_analyze_* autovacuum_naptime \
     autovacuum_vacuum_* autovacuum_work_mem vacuum_cost_* vacuum_freeze_* vacuum_multixact_freeze_*",
    // Logs and statistics.
    "log_autovacuum_min_duration log_connections log_disconnections log_lock_waits log_min_duration_sample \
     log_min_duration_statement log_statement log_statement_sample_rate log_temp_files track_functions track_io_timing",
    // Libraries.
    "shared_preload_libraries auto_explain.* cron.database_name cron.log_run cron.log_statement cron.timezone \
     pg_stat_statements.track pg_stat_statements.track_planning pg_stat_statements.track_utility",
];

/// For logical replication and read replicas. No commit depends on them, and the extension refuses `wal_level = minimal`.
const OF_REPLICATION: &str =
    "hot_standby_feedback logical_decoding_work_mem max_standby_streaming_delay wal_level wal_sender_timeout";

/// These size shared memory. A larger value could keep Postgres from starting, and then the API could not change it back. The first
/// is in MB, and takes space in the bucket instead.
const BOUNDED: [(&str, u32); 5] = [
    ("ironpage.max_slot_wal_size", 256 << 10),
    ("max_locks_per_transaction", 1024),
    ("max_pred_locks_per_transaction", 1024),
    ("pg_stat_statements.max", 20_000),
    ("track_activity_query_size", 32_768),
];

/// The libraries of the default list that are made for preloading. The pool takes a preloaded library for one that keeps nothing for
/// a session, which is wrong for dblink.
const MADE_FOR_PRELOADING: [&str; 3] = ["auto_explain", "pg_cron", "pg_stat_statements"];

/// `name` is in small letters.
pub fn is_allowed(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || b"_.".contains(&byte));
    let matches = |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start));
    let listed = NAMES.iter().chain([&OF_REPLICATION]).flat_map(|names| names.split(' '));
    is_plain && listed.chain(BOUNDED.map(|(name, _)| name)).any(matches)
}

/// Returns the change with its names in small letters. Postgres checks the values later.
pub fn check(mut change: PostgresSettingsChange, allowed_extensions: &[String]) -> Result<PostgresSettingsChange> {
    let mut seen = BTreeSet::new();
    for name in change.set.iter_mut().map(|setting| &mut setting.name).chain(&mut change.reset) {
        name.make_ascii_lowercase();
        if !is_allowed(name) {
            return Err(Error::invalid(format!("a project cannot choose the setting {}. {}", quoted(name), way_out(name))));
        }
        if !seen.insert(name.clone()) {
            return Err(Error::invalid(format!("the request has the setting {} twice", quoted(name))));
        }
    }
    for PostgresSetting { name, value } in &change.set {
        let bound = BOUNDED.iter().find(|(bounded, _)| bounded == name);
        if let Some((_, most)) = bound.filter(|(_, most)| !value.parse::<u32>().is_ok_and(|number| number <= *most)) {
            return Err(Error::invalid(format!("{name} must be a whole number up to {most}, without a unit")));
        }
        if name == LIBRARIES {
            super::libraries(value).try_for_each(|library| check_library(library, allowed_extensions))?;
        }
    }
    Ok(change)
}

fn way_out(name: &str) -> &'static str {
    match name {
        "shared_buffers" | "max_connections" => {
            "It follows the endpoint's size and limits, which `ironpage endpoint set` changes"
        }
        _ => "Check its spelling. ALTER DATABASE ... SET and ALTER ROLE ... SET take every setting that a session may change",
    }
}

fn check_library(library: &str, allowed_extensions: &[String]) -> Result<()> {
    let why = match () {
        () if !allowed_extensions.iter().any(|allowed| allowed == library) => {
            "it is not on this server's list. An administrator can add it with `ironpage extension allow`"
        }
        () if ALLOWED_EXTENSIONS.contains(&library) && !MADE_FOR_PRELOADING.contains(&library) => {
            "it works without that. CREATE EXTENSION is enough"
        }
        () => return Ok(()),
    };
    Err(Error::invalid(format!("the library {} cannot be preloaded, because {why}", quoted(library))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::postgres::settings::Scope;

    #[test]
    fn allows_only_real_settings_and_none_of_the_storage() {
        for name in NAMES.iter().flat_map(|names| names.split(' ')).filter(|name| !name.ends_with('*')) {
            assert!(matches!(Scope::of(name), Some(Scope::Data | Scope::Machine | Scope::Libraries)), "{name}");
        }
        assert!(is_allowed("enable_seqscan") && is_allowed("max_locks_per_transaction"));
        for name in ["search_path", "jit_provider", "cron.host", "ironpage.first_role", "enable_x = 1; --", "", "work_mem2"] {
            assert!(!is_allowed(name), "{name}");
        }
    }
}
