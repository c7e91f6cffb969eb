-- A member's role in one project. It replaces the role in the organisation, unless that is admin or owner.
CREATE TABLE project_members (
    project_id text REFERENCES projects ON DELETE CASCADE,
    organisation_id text NOT NULL,
    user_id text,
    role text NOT NULL,
    PRIMARY KEY (project_id, user_id),
    FOREIGN KEY (organisation_id, user_id) REFERENCES members ON DELETE CASCADE
);
CREATE INDEX ON project_members (user_id);

-- The roles in projects that are in effect.
CREATE VIEW project_roles AS
SELECT p.* FROM project_members p JOIN members m USING (organisation_id, user_id) WHERE m.role IN ('viewer', 'developer');

-- The largest size of an endpoint. Null means no limit.
ALTER TABLE organisations ADD max_cpu double precision, ADD max_memory_mib integer;
