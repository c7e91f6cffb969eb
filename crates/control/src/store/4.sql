-- See imports.rs. `origin` is only set on the branch that gets another server's data. The other columns pass to its descendants.
ALTER TABLE branches ADD origin text, ADD source_id text, ADD own_role text, ADD own_database text,
    ADD first_role_is_new boolean NOT NULL DEFAULT false, ADD first_database_is_new boolean NOT NULL DEFAULT false;
CREATE INDEX ON branches (sequence) WHERE origin IS NOT NULL AND NOT is_created;

DROP VIEW branch_states;
CREATE VIEW branch_states AS
SELECT b.*, parent.name AS parent, b.id = p.default_branch_id AS is_default,
    coalesce(b.own_role, p.first_role) AS first_role, coalesce(b.own_database, p.first_database) AS first_database,
    (SELECT e.id FROM endpoints e WHERE e.branch_id = b.id AND e.moment IS NULL) AS endpoint_id,
    CASE
    WHEN EXISTS (SELECT FROM unfinished o WHERE o.project_id = p.id AND o.deletes && ARRAY[p.id, b.id]) THEN 'deleting'
    WHEN NOT b.is_created THEN 'creating'
    ELSE coalesce((
        SELECT CASE o.kind WHEN 'reset_branch' THEN 'resetting' ELSE 'restoring' END FROM unfinished o
        WHERE o.project_id = p.id AND o.branch_id = b.id AND o.kind IN ('reset_branch', 'restore_branch') AND o.is_holding
        ORDER BY o.sequence LIMIT 1), 'ready') END AS state
FROM branches b JOIN projects p ON p.id = b.project_id LEFT JOIN branches parent ON parent.id = b.parent_id;
