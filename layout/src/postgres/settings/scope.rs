//! Sorts the settings of Postgres by purpose, which decides whether a setting moves with the data to another server.

/// Where a setting belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Scope {
    /// To the data: without it the same text is another value, or the same statement does something else.
    Data,
    /// To the data too, but its libraries must be installed on the machine.
    Libraries,
    /// To the machine: its size, addresses, files and logs, and the upkeep that fits its load.
    Machine,
    /// To the storage, which decides it.
    Storage,
    /// To nobody: Postgres reports it, and no file can set it.
    Reported,
}

/// Each setting of `pg_settings` in any supported version, in small letters. A test compares the list with what the installed server has.
const SETTINGS: [(Scope, &str); 13] = [
    // How values are read and written, and names found.
    (
        Scope::Data,
        "array_nulls backslash_quote bytea_output client_encoding datestyle default_text_search_config \
         escape_string_warning extra_float_digits intervalstyle lc_messages lc_monetary lc_numeric lc_time \
         quote_all_identifiers search_path standard_conforming_strings timezone timezone_abbreviations \
         transform_null_equals xmlbinary xmloption",
    ),
    // Which statements succeed, what they may see, and what they make. With few locks a dump of many tables fails.
    (
        Scope::Data,
        "allow_in_place_tablespaces allow_system_table_mods check_function_bodies client_min_messages compute_query_id \
         default_table_access_method default_tablespace default_toast_compression default_transaction_deferrable \
         default_transaction_isolation default_transaction_read_only gin_fuzzy_search_limit \
         idle_in_transaction_session_timeout idle_session_timeout lo_compat_privileges lock_timeout \
         max_locks_per_transaction password_encryption restrict_nonsystem_relation_kind row_security \
         session_replication_role statement_timeout synchronize_seqscans temp_tablespaces",
    ),
    // How queries are planned: a branch is where plans are tried out.
    (
        Scope::Data,
        "constraint_exclusion cpu_index_tuple_cost cpu_operator_cost cpu_tuple_cost cursor_tuple_fraction \
         default_statistics_target enable_async_append enable_bitmapscan enable_gathermerge enable_hashagg \
         enable_hashjoin enable_incremental_sort enable_indexonlyscan enable_indexscan enable_material enable_memoize \
         enable_mergejoin enable_nestloop enable_parallel_append enable_parallel_hash enable_partition_pruning \
         enable_partitionwise_aggregate enable_partitionwise_join enable_seqscan enable_sort enable_tidscan \
         from_collapse_limit geqo geqo_effort geqo_generations geqo_pool_size geqo_seed geqo_selection_bias \
         geqo_threshold jit jit_above_cost jit_expressions jit_inline_above_cost jit_optimize_above_cost \
         jit_tuple_deforming join_collapse_limit min_parallel_index_scan_size min_parallel_table_scan_size \
         parallel_setup_cost parallel_tuple_cost plan_cache_mode random_page_cost recursive_worktable_factor \
         seq_page_cost",
    ),
    (Scope::Libraries, "local_preload_libraries session_preload_libraries shared_preload_libraries"),
    (
        Scope::Machine,
        "authentication_timeout autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold \
         autovacuum_freeze_max_age autovacuum_max_workers autovacuum_multixact_freeze_max_age autovacuum_naptime \
         autovacuum_vacuum_cost_delay autovacuum_vacuum_cost_limit autovacuum_vacuum_insert_scale_factor \
         autovacuum_vacuum_insert_threshold autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold \
         autovacuum_work_mem backend_flush_after bgwriter_delay bgwriter_flush_after bgwriter_lru_maxpages \
         bgwriter_lru_multiplier bonjour bonjour_name client_connection_check_interval db_user_namespace deadlock_timeout \
         debug_discard_caches dynamic_shared_memory_type effective_cache_size effective_io_concurrency exit_on_error \
         force_parallel_mode gin_pending_list_limit hash_mem_multiplier huge_page_size huge_pages ignore_system_indexes \
         jit_debugging_support jit_dump_bitcode jit_profiling_support jit_provider krb_caseins_users listen_addresses \
         logical_decoding_work_mem maintenance_io_concurrency maintenance_work_mem max_connections max_files_per_process \
         max_parallel_maintenance_workers max_parallel_workers max_parallel_workers_per_gather max_pred_locks_per_page \
         max_pred_locks_per_relation max_pred_locks_per_transaction max_stack_depth max_worker_processes \
         min_dynamic_shared_memory old_snapshot_threshold output_plugin_libraries parallel_leader_participation port post_auth_delay \
         pre_auth_delay remove_temp_files_after_crash shared_buffers shared_memory_type ssl ssl_ca_file ssl_cert_file \
         ssl_ciphers ssl_crl_dir ssl_crl_file ssl_dh_params_file ssl_ecdh_curve ssl_key_file ssl_max_protocol_version \
         ssl_min_protocol_version ssl_passphrase_command ssl_passphrase_command_supports_reload ssl_prefer_server_ciphers \
         superuser_reserved_connections tcp_keepalives_count tcp_keepalives_idle tcp_keepalives_interval tcp_user_timeout \
         temp_buffers temp_file_limit unix_socket_directories unix_socket_group unix_socket_permissions vacuum_cost_delay \
         vacuum_cost_limit vacuum_cost_page_dirty vacuum_cost_page_hit vacuum_cost_page_miss vacuum_failsafe_age \
         vacuum_freeze_min_age vacuum_freeze_table_age vacuum_multixact_failsafe_age vacuum_multixact_freeze_min_age \
         vacuum_multixact_freeze_table_age wal_consistency_checking work_mem",
    ),
    // Logs and statistics of the server's own work.
    (
        Scope::Machine,
        "application_name backtrace_functions cluster_name debug_pretty_print debug_print_parse debug_print_plan \
         debug_print_rewritten event_source log_autovacuum_min_duration log_checkpoints log_connections log_destination \
         log_directory log_disconnections log_duration log_error_verbosity log_executor_stats log_file_mode log_filename \
         log_hostname log_line_prefix log_lock_waits log_min_duration_sample log_min_duration_statement \
         log_min_error_statement log_min_messages log_parameter_max_length log_parameter_max_length_on_error \
         log_parser_stats log_planner_stats log_recovery_conflict_waits log_replication_commands log_rotation_age \
         log_rotation_size log_startup_progress_interval log_statement log_statement_sample_rate log_statement_stats \
         log_temp_files log_timezone log_transaction_sample_rate log_truncate_on_rotation stats_fetch_consistency \
         syslog_facility syslog_ident syslog_sequence_numbers syslog_split_messages trace_notify trace_recovery_messages \
         trace_sort track_activities track_activity_query_size track_counts track_functions track_io_timing \
         track_wal_io_timing update_process_title",
    ),
    // How WAL is written, kept and sent, and what a crash or a broken page means.
    (
        Scope::Storage,
        "archive_cleanup_command archive_command archive_library archive_mode archive_timeout \
         checkpoint_completion_target checkpoint_flush_after checkpoint_timeout checkpoint_warning commit_delay \
         commit_siblings data_sync_retry dynamic_library_path fsync full_page_writes hot_standby hot_standby_feedback \
         ignore_checksum_failure ignore_invalid_pages logging_collector max_logical_replication_workers \
         max_prepared_transactions max_replication_slots max_slot_wal_keep_size max_standby_archive_delay \
         max_standby_streaming_delay max_sync_workers_per_subscription max_wal_senders max_wal_size min_wal_size \
         primary_conninfo primary_slot_name promote_trigger_file recovery_end_command recovery_init_sync_method \
         recovery_min_apply_delay recovery_prefetch recovery_target recovery_target_action recovery_target_inclusive \
         recovery_target_lsn recovery_target_name recovery_target_time recovery_target_timeline recovery_target_xid \
         restart_after_crash restore_command synchronous_commit synchronous_standby_names track_commit_timestamp \
         vacuum_defer_cleanup_age wal_buffers wal_compression wal_decode_buffer_size wal_init_zero wal_keep_size \
         wal_level wal_log_hints wal_receiver_create_temp_slot wal_receiver_status_interval wal_receiver_timeout \
         wal_recycle wal_retrieve_retry_interval wal_sender_timeout wal_skip_threshold wal_sync_method wal_writer_delay \
         wal_writer_flush_after zero_damaged_pages",
    ),
    // Where the server's own files are.
    (Scope::Machine, "config_file data_directory extension_destdir external_pid_file hba_file ident_file krb_server_keyfile"),
    (
        Scope::Reported,
        "block_size data_checksums data_directory_mode debug_assertions in_hot_standby integer_datetimes lc_collate \
         lc_ctype max_function_args max_identifier_length max_index_keys segment_size server_encoding server_version \
         server_version_num shared_memory_size shared_memory_size_in_huge_pages ssl_library transaction_deferrable \
         transaction_isolation transaction_read_only wal_block_size wal_segment_size huge_pages_status num_os_semaphores",
    ),
    // Settings that the oldest version does not have.
    (
        Scope::Data,
        "composite_type_mismatch createrole_self_grant enable_distinct_reordering enable_group_by_reordering \
         enable_presorted_aggregate enable_self_join_elimination event_triggers icu_validation_level md5_password_warnings \
         scram_iterations transaction_timeout",
    ),
    (
        Scope::Machine,
        "allow_alter_system autovacuum_vacuum_max_threshold autovacuum_worker_slots commit_timestamp_buffers \
         debug_parallel_query extension_control_path gss_accept_delegation io_combine_limit io_max_combine_limit \
         io_max_concurrency io_method io_workers max_notify_queue_pages multixact_member_buffers multixact_offset_buffers \
         notify_buffers oauth_validator_libraries reserved_connections send_abort_for_crash send_abort_for_kill \
         serializable_buffers ssl_groups ssl_tls13_ciphers subtransaction_buffers transaction_buffers \
         vacuum_buffer_usage_limit vacuum_max_eager_freeze_failure_rate vacuum_truncate",
    ),
    (Scope::Machine, "log_lock_failures trace_connection_negotiation track_cost_delay_timing"),
    (
        Scope::Storage,
        "debug_io_direct debug_logical_replication_streaming file_copy_method file_extend_method \
         idle_replication_slot_timeout max_active_replication_origins max_parallel_apply_workers_per_subscription \
         summarize_wal sync_replication_slots synchronized_standby_slots wal_summary_keep_time",
    ),
];

impl Scope {
    /// `None` if no supported version of Postgres has such a setting. An extension's settings have a dot in their names. They
    /// belong to the data, because they change what its statements do.
    pub fn of(name: &str) -> Option<Scope> {
        let name = name.to_ascii_lowercase();
        if let Some((extension, _)) = name.split_once('.') {
            return Some(if extension == "ironpage" { Scope::Storage } else { Scope::Data });
        }
        SETTINGS.iter().find(|(_, names)| names.split(' ').any(|one| one == name)).map(|(scope, _)| *scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_setting_belongs_to_one() {
        let mut seen = BTreeSet::new();
        for name in SETTINGS.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(seen.insert(name), "{name} stands twice");
            assert_eq!(name, name.to_ascii_lowercase());
        }
        for (name, scope) in [
            ("DateStyle", Some(Scope::Data)),
            ("pg_trgm.similarity_threshold", Some(Scope::Data)),
            ("ironpage.pageserver", Some(Scope::Storage)),
            ("shared_buffers", Some(Scope::Machine)),
            ("no_such_setting", None),
        ] {
            assert_eq!(Scope::of(name), scope, "{name}");
        }
    }
}
