-- The newest token that has written for each partition. After a restore, tokens exceed an INTEGER.
CREATE TABLE fences (name TEXT PRIMARY KEY, token BIGINT NOT NULL);

-- This stands for your own tables.
CREATE TABLE ticks (id BIGSERIAL PRIMARY KEY, name TEXT NOT NULL, token BIGINT NOT NULL);
