-- A deleted project or branch keeps its rows until purge_at. See deleted.rs.
ALTER TABLE projects ADD deleted_at timestamptz, ADD purge_at timestamptz, ADD unprotected_at timestamptz,
    ADD CHECK ((deleted_at IS NULL) = (purge_at IS NULL)), DROP CONSTRAINT projects_name_organisation_id_key;
ALTER TABLE branches ADD deleted_at timestamptz, ADD purge_at timestamptz, ADD unprotected_at timestamptz,
    ADD CHECK ((deleted_at IS NULL) = (purge_at IS NULL)), DROP CONSTRAINT branches_project_id_name_key;
CREATE UNIQUE INDEX ON projects (name, organisation_id) WHERE deleted_at IS NULL;
CREATE UNIQUE INDEX ON branches (project_id, name) WHERE deleted_at IS NULL;
CREATE INDEX ON projects (purge_at) WHERE purge_at IS NOT NULL;
CREATE INDEX ON branches (purge_at) WHERE purge_at IS NOT NULL;

DROP VIEW project_states, branch_states;

-- These two views have all that the storage has, including what is deleted.
CREATE VIEW stored_projects AS
SELECT p.*, organisations.name AS organisation, CASE
    WHEN EXISTS (SELECT FROM unfinished o WHERE o.project_id = p.id AND p.id = ANY (o.deletes)) THEN 'deleting'
    WHEN NOT p.is_created THEN 'creating'
    ELSE 'ready' END AS state
FROM projects p JOIN organisations ON organisations.id = p.organisation_id;

-- A branch has no parent while that is deleted, and gets it back with an undelete. The storage always has stored_parent_id.
CREATE VIEW stored_branches AS
SELECT b.id, b.sequence, b.project_id, b.name, b.storage_name, b.is_created, b.protected, b.keeps_passwords, b.expires_at,
    b.created_at, b.origin, b.source_id, b.own_role, b.own_database, b.first_role_is_new, b.first_database_is_new,
    b.deleted_at, b.purge_at, b.unprotected_at, p.deleted_at AS project_deleted_at,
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

CREATE VIEW project_states AS SELECT * FROM stored_projects WHERE deleted_at IS NULL;
CREATE VIEW branch_states AS SELECT * FROM stored_branches WHERE deleted_at IS NULL AND project_deleted_at IS NULL;
