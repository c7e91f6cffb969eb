-- Each record type clears bits of the visibility map. Later minor releases then reference the map's page.
CREATE TABLE mapped (id int, pad text) WITH (autovacuum_enabled = off);
ALTER TABLE mapped ALTER COLUMN pad SET STORAGE PLAIN;
INSERT INTO mapped SELECT g, repeat('m', 900) FROM generate_series(1, 400) g;
DELETE FROM mapped WHERE id > 200 AND id % 2 = 0;
VACUUM (FREEZE) mapped;
SELECT id FROM mapped WHERE id = 10 FOR UPDATE;
DELETE FROM mapped WHERE id = 20;
-- The new tuple stays on its page; moves to another all-visible page; and moves there from a page that is not all-visible.
UPDATE mapped SET id = -id WHERE id = 301;
UPDATE mapped SET pad = repeat('n', 3000) WHERE id = 30;
UPDATE mapped SET pad = repeat('n', 3000) WHERE id = 31;
INSERT INTO mapped VALUES (0, repeat('i', 3000));
COPY mapped FROM STDIN;
1000	copied
1001	copied
\.
VACUUM (FREEZE) mapped;
-- A short new tuple stays on its page, but the index rules out a HOT update.
CREATE INDEX ON mapped (id);
UPDATE mapped SET id = -id, pad = '' WHERE id IN (50, 351);
