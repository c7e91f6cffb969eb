\echo Use "ALTER EXTENSION ironpage UPDATE" to load this file. \quit

CREATE FUNCTION ironpage_stat_endpoint(
    OUT cache_hits bigint, OUT cache_bytes bigint, OUT cache_limit_bytes bigint,
    OUT reads bigint, OUT pages_read bigint, OUT read_time double precision, OUT read_errors bigint, OUT reconnects bigint,
    OUT commits bigint, OUT commit_time double precision, OUT wal_bytes bigint,
    OUT term bigint, OUT start_lsn pg_lsn, OUT flush_lsn pg_lsn, OUT commit_lsn pg_lsn, OUT ingested_lsn pg_lsn,
    OUT disk_consistent_lsn pg_lsn,
    OUT quorum_lag_bytes bigint, OUT quorum_lag interval, OUT ingest_lag_bytes bigint, OUT ingest_lag interval,
    OUT quorum_throttle_time double precision, OUT ingest_throttle_time double precision,
    OUT bucket_throttle_time double precision, OUT cache_throttle_time double precision, OUT write_limit bigint
) RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE ROWS 1 AS 'MODULE_PATHNAME';

CREATE FUNCTION ironpage_stat_safekeepers(
    OUT address text, OUT connected boolean, OUT flush_lsn pg_lsn, OUT lag_bytes bigint, OUT lag interval
) RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE ROWS 3 AS 'MODULE_PATHNAME';

CREATE FUNCTION ironpage_request_id() RETURNS text LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME';

CREATE VIEW pg_stat_ironpage AS SELECT * FROM ironpage_stat_endpoint();
CREATE VIEW pg_stat_ironpage_safekeepers AS SELECT * FROM ironpage_stat_safekeepers();
GRANT SELECT ON pg_stat_ironpage, pg_stat_ironpage_safekeepers TO PUBLIC;

COMMENT ON VIEW pg_stat_ironpage IS 'cache, reads, commits and lags of this endpoint since it started; times are in milliseconds';
COMMENT ON VIEW pg_stat_ironpage_safekeepers IS 'the safekeepers that this endpoint sends its WAL to';
COMMENT ON FUNCTION ironpage_request_id() IS 'the id of the running statement in logs and traces';
