-- See copy/mod.rs. `source_of` marks the temporary branch from which another one is loaded.
ALTER TABLE branches ADD data text NOT NULL DEFAULT 'all', ADD source_of text,
    ADD copied_from text REFERENCES branches ON DELETE SET NULL, ADD masking_rules jsonb NOT NULL DEFAULT '[]';
CREATE INDEX ON branches (copied_from) WHERE copied_from IS NOT NULL;

DROP VIEW branch_states, stored_branches;

-- A branch has no parent while that is deleted, and gets it back with an undelete. The storage always has stored_parent_id.
CREATE VIEW stored_branches AS
SELECT b.id, b.sequence, b.project_id, b.name, b.storage_name, b.is_created, b.protected, b.keeps_passwords, b.expires_at,
    b.created_at, b.origin, b.source_id, b.own_role, b.own_database, b.first_role_is_new, b.first_database_is_new,
    b.deleted_at, b.purge_at, b.unprotected_at, p.deleted_at AS project_deleted_at,
    b.data, b.source_of, b.masking_rules <> '[]' AS has_masking_rules,
    (SELECT it.name FROM branches it WHERE it.id = b.copied_from AND it.deleted_at IS NULL) AS copied_from,
    parent.id AS parent_id, parent.name AS parent, b.parent_id AS stored_parent_id,
    (SELECT it.id FROM branches it WHERE it.id = b.backup_of AND it.deleted_at IS NULL) AS backup_of,
    b.id = p.default_branch_id AS is_default,
    coalesce(b.own_role, p.first_role) AS first_role, coalesce(b.own_database, p.first_database) AS first_database,
    (SELECT e.id FROM endpoints e WHERE e.branch_id = b.id AND e.moment IS NULL) AS endpoint_id,
    CASE
    WHEN EXISTS (SELECT FROM unfinished o WHERE o.project_id = p.id AND o.deletes && ARRAY[p.id, b.id]) THEN 'deleting'
    WHEN NOT b.is_created THEN 'creating'
    ELSE coalesce((
        SELECT CASE o.kind WHEN 'reset_branch' THEN 'resetting' ELSE 'restoring' END FROM unfinished o
        WHERE o.project_id = p.id AND o.branch_id = b.id AND o.kind IN ('reset_branch', 'restore_branch') AND o.is_holding
        ORDER BY o.sequence LIMIT 1), 'ready') END AS state
FROM branches b JOIN projects p ON p.id = b.project_id
    LEFT JOIN branches parent ON parent.id = b.parent_id AND parent.deleted_at IS NULL;

CREATE VIEW branch_states AS SELECT * FROM stored_branches WHERE deleted_at IS NULL AND project_deleted_at IS NULL;

-- See samples.rs.
CREATE TABLE samples (
    endpoint_id text REFERENCES endpoints ON DELETE CASCADE,
    at timestamptz DEFAULT now(),
    cpu double precision NOT NULL,
    memory_bytes bigint NOT NULL,
    connections bigint NOT NULL,
    blocks_hit bigint NOT NULL,
    blocks_read bigint NOT NULL,
    PRIMARY KEY (endpoint_id, at)
);
