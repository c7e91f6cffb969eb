//! Settings in the text of Postgres's configuration files.

use ironpage_layout::postgres::settings::{Include, Line, parse};

/// Settings that fit one machine: where a server listens and has its files, and how much memory it takes. A branch does not take them
/// over, so that one of production starts on a laptop.
const OF_A_MACHINE: [&str; 42] = [
    "autovacuum_work_mem",
    "bonjour",
    "commit_timestamp_buffers",
    "config_file",
    "data_directory",
    "dynamic_shared_memory_type",
    "effective_cache_size",
    "effective_io_concurrency",
    "external_pid_file",
    "huge_page_size",
    "huge_pages",
    "io_combine_limit",
    "io_max_combine_limit",
    "io_max_concurrency",
    "io_method",
    "io_workers",
    "ironpage.cache_size",
    "listen_addresses",
    "logical_decoding_work_mem",
    "maintenance_io_concurrency",
    "maintenance_work_mem",
    "max_files_per_process",
    "max_stack_depth",
    "min_dynamic_shared_memory",
    "multixact_member_buffers",
    "multixact_offset_buffers",
    "notify_buffers",
    "port",
    "serializable_buffers",
    "shared_buffers",
    "shared_memory_type",
    "subtransaction_buffers",
    "temp_buffers",
    "temp_file_limit",
    "transaction_buffers",
    "unix_socket_directories",
    "unix_socket_group",
    "unix_socket_permissions",
    "vacuum_buffer_usage_limit",
    "wal_buffers",
    "wal_decode_buffer_size",
    "work_mem",
];

/// Settings that say how much shared memory Postgres takes at its start, or of which kind.
const OF_SHARED_MEMORY: [&str; 20] = [
    "autovacuum_max_workers",
    "commit_timestamp_buffers",
    "huge_page_size",
    "huge_pages",
    "max_connections",
    "max_locks_per_transaction",
    "max_pred_locks_per_transaction",
    "max_prepared_transactions",
    "max_worker_processes",
    "min_dynamic_shared_memory",
    "multixact_member_buffers",
    "multixact_offset_buffers",
    "notify_buffers",
    "pg_stat_statements.max",
    "serializable_buffers",
    "shared_buffers",
    "subtransaction_buffers",
    "track_activity_query_size",
    "transaction_buffers",
    "wal_buffers",
];

/// The settings of shared memory that the text has, from its last line to its first.
pub fn of_shared_memory(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    let names = text.lines().rev().filter_map(assignment).map(|(name, _)| name.to_ascii_lowercase());
    names.filter(|name| OF_SHARED_MEMORY.contains(&name.as_str())).collect()
}

pub fn is_of_a_machine(name: &str) -> bool {
    OF_A_MACHINE.contains(&name.to_ascii_lowercase().as_str())
}

/// Whether the setting only sizes the memory of queries. A replica takes these over from its branch.
pub fn is_of_queries(name: &str) -> bool {
    ["effective_cache_size", "temp_file_limit", "work_mem"].iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Whether Postgres takes the value for true. It accepts any unambiguous beginning (parse_bool_with_len, utils/adt/bool.c).
pub fn is_on(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    !value.is_empty() && (["true", "yes", "1"].iter().any(|word| word.starts_with(&value)) || value == "on")
}

/// Names of settings do not depend on case.
pub fn is_among(name: &str, names: &[String]) -> bool {
    names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// The value that the text gives to a setting. The last line counts.
pub fn value_of(text: &[u8], name: &str) -> Option<String> {
    // Other settings may be in any encoding.
    let text = String::from_utf8_lossy(text);
    text.lines().rev().filter_map(assignment).find(|found| found.0.eq_ignore_ascii_case(name)).map(|found| found.1)
}

/// Returns the text with the settings that `leave` names commented out, or `None` if it has none of them.
pub fn without(text: &[u8], leave: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
    let is_left = |line: &&[u8]| assignment(&String::from_utf8_lossy(line)).is_some_and(|found| leave(&found.0));
    let lines: Vec<_> = text.split_inclusive(|byte| *byte == b'\n').collect();
    lines.iter().any(is_left).then(|| {
        let commented = |line: &&[u8]| if is_left(line) { [b"#", *line].concat() } else { line.to_vec() };
        lines.iter().flat_map(commented).collect()
    })
}

/// The directories that the text's `include_dir` lines name.
pub fn included_dirs(text: &[u8]) -> Vec<String> {
    let directory = |line| match parse(line).ok()?.pop()? {
        Line::Include(Include::Directory(name)) => Some(name),
        _ => None,
    };
    let text = String::from_utf8_lossy(text);
    text.lines().filter_map(directory).collect()
}

/// Whether a line sets something.
pub fn sets(line: &[u8]) -> bool {
    assignment(&String::from_utf8_lossy(line)).is_some()
}

/// Name and value of a line that sets something. A line that makes no sense to Postgres sets nothing.
fn assignment(line: &str) -> Option<(String, String)> {
    match parse(line).ok()?.pop()? {
        Line::Setting(setting) => Some((setting.name, setting.value)),
        Line::Include(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_setting_counts_however_it_is_written() {
        let text = b"# port = 1\nshared_preload_libraries = 'a, b' # two\ncluster_name = 'caf\xe9'\nPort 5433\n\
            application_name='it''s \\'mine\\''\nwork_mem=4MB#four\nport=5434\n";
        let value = |name| value_of(text, name);
        assert_eq!(value("shared_preload_libraries").as_deref(), Some("a, b"));
        assert_eq!(value("port").as_deref(), Some("5434"));
        assert_eq!(value("application_name").as_deref(), Some("it's 'mine'"));
        assert_eq!(value("work_mem").as_deref(), Some("4MB"));
        assert_eq!(value("fsync"), None);
    }

    #[test]
    fn what_is_of_a_machine_here_is_no_part_of_the_data() {
        use ironpage_layout::postgres::settings::Scope;
        assert!(OF_A_MACHINE.iter().all(|name| matches!(Scope::of(name), Some(Scope::Machine | Scope::Storage))));
    }

    #[test]
    fn settings_that_are_left_out_stay_readable() {
        let text = b"work_mem = '1GB'\nlog_statement = 'all'\n  Shared_Buffers 64GB";
        let left = without(text, is_of_a_machine).unwrap();
        assert_eq!(left, b"#work_mem = '1GB'\nlog_statement = 'all'\n#  Shared_Buffers 64GB");
        assert_eq!(without(&left, is_of_a_machine), None);
    }
}
