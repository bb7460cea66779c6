//! Ordinary migrations. Each leaves a table that can be cached, whose row with the `id` 1 is called
//! `new`.

use super::table;

/// In its texts, `@` is the name of the table.
pub(super) struct Case {
    pub(super) about: &'static str,
    /// True if it fails beside the feed `wal` on a direct connection.
    pub(super) needs_port: bool,
    /// Runs after the table is created, and before the node starts.
    setup: &'static str,
    /// One message in each line.
    statements: &'static str,
}

const fn harmless(about: &'static str, statements: &'static str) -> Case {
    Case { about, needs_port: false, setup: "", statements }
}

const fn failing(about: &'static str, statements: &'static str) -> Case {
    Case { needs_port: true, ..harmless(about, statements) }
}

const PARTITIONED: &str = "DROP TABLE @; CREATE TABLE @ (id int PRIMARY KEY, name text) PARTITION BY RANGE (id);
    CREATE TABLE @_low PARTITION OF @ FOR VALUES FROM (0) TO (10); INSERT INTO @ VALUES (1, 'old');";

const KEYLESS_PARTITIONED: &str = "DROP TABLE @; CREATE TABLE @ (id int, name text) PARTITION BY RANGE (id);
    CREATE TABLE @_low PARTITION OF @ FOR VALUES FROM (0) TO (10); INSERT INTO @ VALUES (1, 'old');
    ALTER TABLE @ REPLICA IDENTITY FULL; ALTER TABLE @_low REPLICA IDENTITY FULL;";

const BY_INDEX: &str = "ALTER TABLE @ DROP CONSTRAINT @_pkey; CREATE UNIQUE INDEX @_id ON @ (id);
    ALTER TABLE @ REPLICA IDENTITY USING INDEX @_id;";

pub(super) const CASES: [Case; 23] = [
    harmless("a new column", "ALTER TABLE @ ADD size int NOT NULL DEFAULT 0\nUPDATE @ SET name = 'new'"),
    harmless("a wider key", "ALTER TABLE @ ALTER id TYPE bigint\nUPDATE @ SET name = 'new'"),
    harmless("a new index", "CREATE INDEX CONCURRENTLY @_name ON @ (name)\nDROP INDEX @_name\nUPDATE @ SET name = 'new'"),
    harmless("a rewrite", "VACUUM FULL @\nTRUNCATE @\nINSERT INTO @ VALUES (1, 'new')"),
    harmless(
        "a column replaces another",
        "BEGIN\nALTER TABLE @ ADD label text\nUPDATE @ SET label = 'new'\nALTER TABLE @ DROP name
        ALTER TABLE @ RENAME label TO name\nCOMMIT",
    ),
    harmless(
        "a table replaces another",
        "BEGIN\nCREATE TABLE @_next (LIKE @ INCLUDING ALL)\nINSERT INTO @_next VALUES (1, 'new')\nDROP TABLE @
        ALTER TABLE @_next RENAME TO @\nCOMMIT",
    ),
    harmless(
        "a table becomes a partition",
        "BEGIN\nALTER TABLE @ RENAME TO @_all\nCREATE TABLE @ (id int NOT NULL, name text) PARTITION BY RANGE (id)
        ALTER TABLE @ ATTACH PARTITION @_all DEFAULT\nALTER TABLE @ ADD PRIMARY KEY (id)\nUPDATE @ SET name = 'new'\nCOMMIT",
    ),
    harmless("a rollback", "BEGIN\nALTER TABLE @ DROP CONSTRAINT @_pkey\nROLLBACK\nUPDATE @ SET name = 'new'"),
    failing(
        "a new key with a backfill",
        "BEGIN\nALTER TABLE @ DROP CONSTRAINT @_pkey\nUPDATE @ SET name = 'new'\nALTER TABLE @ ADD PRIMARY KEY (id)\nCOMMIT",
    ),
    failing(
        "the same without a transaction",
        "ALTER TABLE @ DROP CONSTRAINT @_pkey\nUPDATE @ SET name = 'new'\nALTER TABLE @ ADD PRIMARY KEY (id)",
    ),
    failing(
        "the same in one message",
        r"ALTER TABLE @ DROP CONSTRAINT @_pkey\; UPDATE @ SET name = 'new'\; ALTER TABLE @ ADD PRIMARY KEY (id)",
    ),
    failing(
        "the same after the table is locked",
        "BEGIN\nALTER TABLE @ ADD code int\nALTER TABLE @ DROP CONSTRAINT @_pkey\nUPDATE @ SET code = id, name = 'new'
        ALTER TABLE @ ADD PRIMARY KEY (id, code)\nCOMMIT",
    ),
    Case {
        setup: "CREATE TABLE @_gone (id int PRIMARY KEY, name text);",
        ..failing(
            "the same after a published table is dropped",
            "BEGIN\nDROP TABLE @_gone\nLOCK @\nALTER TABLE @ DROP CONSTRAINT @_pkey\nUPDATE @ SET name = 'new'
            ALTER TABLE @ ADD PRIMARY KEY (id)\nCOMMIT",
        )
    },
    failing(
        "a key of another type, with new names",
        "BEGIN\nALTER TABLE @ RENAME TO @_busy\nALTER TABLE @_busy RENAME id TO former\nALTER TABLE @_busy ADD id bigint
        UPDATE @_busy SET id = former\nALTER TABLE @_busy DROP former\nUPDATE @_busy SET name = 'new'
        ALTER TABLE @_busy ADD PRIMARY KEY (id)\nALTER TABLE @_busy RENAME TO @\nCOMMIT",
    ),
    failing(
        "a block that looks the key up",
        "DO $$ BEGIN EXECUTE format('ALTER TABLE @ DROP CONSTRAINT %I', \
        (SELECT conname FROM pg_constraint WHERE conrelid = '@'::regclass AND contype = 'p')); \
        DELETE FROM @ WHERE id = 2; UPDATE @ SET name = 'new'; ALTER TABLE @ ADD PRIMARY KEY (id); END $$",
    ),
    failing(
        "a deferrable key",
        "BEGIN\nALTER TABLE @ DROP CONSTRAINT @_pkey, ADD PRIMARY KEY (id) DEFERRABLE\nUPDATE @ SET name = 'new'\nCOMMIT",
    ),
    failing("an unlogged table", "ALTER TABLE @ SET UNLOGGED\nUPDATE @ SET name = 'new'\nALTER TABLE @ SET LOGGED"),
    failing(
        "an unlogged table after a lock",
        "BEGIN\nTRUNCATE @\nALTER TABLE @ SET UNLOGGED\nINSERT INTO @ VALUES (1, 'new')\nALTER TABLE @ SET LOGGED\nCOMMIT",
    ),
    failing(
        "no replica identity",
        "BEGIN\nALTER TABLE @ REPLICA IDENTITY NOTHING\nUPDATE @ SET name = 'new'\nALTER TABLE @ REPLICA IDENTITY DEFAULT\nCOMMIT",
    ),
    Case {
        setup: BY_INDEX,
        ..failing(
            "a key replaces the identity's index",
            "BEGIN\nDROP INDEX @_id\nUPDATE @ SET name = 'new'\nALTER TABLE @ ADD PRIMARY KEY (id), REPLICA IDENTITY DEFAULT\nCOMMIT",
        )
    },
    Case {
        setup: PARTITIONED,
        ..failing(
            "a new key of a partitioned table",
            "BEGIN\nALTER TABLE @ DROP CONSTRAINT @_pkey\nUPDATE @ SET name = 'new'\nALTER TABLE @ ADD PRIMARY KEY (id)\nCOMMIT",
        )
    },
    Case {
        setup: PARTITIONED,
        ..harmless(
            "a partition comes and goes",
            "CREATE TABLE @_high PARTITION OF @ DEFAULT\nUPDATE @ SET name = 'new'\nALTER TABLE @ DETACH PARTITION @_high",
        )
    },
    Case {
        setup: KEYLESS_PARTITIONED,
        ..failing(
            "a new partition without a key",
            "BEGIN\nCREATE TABLE @_high PARTITION OF @ DEFAULT\nUPDATE @ SET name = 'new'
            ALTER TABLE @_high REPLICA IDENTITY FULL\nCOMMIT",
        )
    },
];

impl Case {
    pub(super) fn schema(&self, name: &str) -> String {
        table(name) + &self.setup.replace('@', name)
    }

    /// The tables that must be followed before the migration.
    pub(super) fn tables(&self, name: &str) -> Vec<String> {
        let gone = self.setup.contains("@_gone").then(|| format!("{name}_gone"));
        gone.into_iter().chain([name.to_owned()]).collect()
    }

    pub(super) fn statements(&self, name: &str) -> impl Iterator<Item = String> {
        self.statements.lines().map(move |line| line.trim().replace('@', name))
    }
}
