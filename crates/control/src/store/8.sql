-- Where the load of a masked or schema-only branch has ended. Its descendants and backups have that history, and this value.
ALTER TABLE branches ADD loaded_lsn pg_lsn;
