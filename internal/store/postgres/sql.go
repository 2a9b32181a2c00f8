package postgres

import (
	"hash/fnv"
	"strings"

	"github.com/jackc/pgx/v5"
)

// schemaTables creates the tables. Names sort bytewise regardless of the database's collation. Bodies
// use the json type, which preserves them byte for byte.
const schemaTables = `
CREATE TABLE {s}.head (
	one boolean PRIMARY KEY DEFAULT true CHECK (one),
	program text NOT NULL,            -- application that owns the schema
	schema_version integer NOT NULL,
	incarnation text NOT NULL,
	sequence bigint NOT NULL,         -- of the newest commit
	floor bigint NOT NULL,            -- changes of commits up to this one have been pruned
	log_rows bigint NOT NULL,         -- number of rows in changes
	recoveries bigint NOT NULL        -- number of in-doubt commits resolved
);
CREATE SEQUENCE {s}.numbers AS bigint CACHE 1;
CREATE TABLE {s}.documents (
	kind text COLLATE "C" NOT NULL, name text COLLATE "C" NOT NULL,
	version bigint NOT NULL,          -- sequence of the commit that wrote it
	body json NOT NULL,
	PRIMARY KEY (kind, name)
);
CREATE TABLE {s}.commits (
	sequence bigint PRIMARY KEY,
	apply_id text COLLATE "C" NOT NULL UNIQUE,
	digest bytea NOT NULL,            -- of the checks and writes
	at timestamptz NOT NULL
);
CREATE TABLE {s}.changes (
	sequence bigint NOT NULL, position integer NOT NULL,
	kind text COLLATE "C" NOT NULL, name text COLLATE "C" NOT NULL,
	body json,                        -- NULL if the document was deleted
	PRIMARY KEY (sequence, position)
);
`

// queries holds the SQL statements for one schema. See queriesFor for their text.
type queries struct {
	schema                                                            string
	createTables, insertMetadata, getMetadata                         string
	getDocument, list, listAll, listNames, getLogBounds, readLog      string
	hasCommit                                                         string
	allocateSequences, findCommitted, getVersions                     string
	insertCommits, insertChanges, deleteDocuments, putDocuments       string
	findPrunableByAge, findPrunableBySize, pruneChanges, pruneCommits string
	setNewestSequence, setPrunedThrough, incrementRecoveries          string
	scan, isEmpty, reset, resetMetadata, beginMigration               string

	channel                    string // for commit notifications
	writeLockKey, pruneLockKey int64  // advisory lock keys
	schemaLockKey, openLockKey int64
	migrateLockKey             int64
	begin, lock, tryLock       string
}

func queriesFor(schema string) queries {
	qualify := strings.NewReplacer("{s}", pgx.Identifier{schema}.Sanitize()).Replace
	return queries{
		schema:         schema,
		channel:        "fairlead_" + schema,
		writeLockKey:   lockKey(schema, "commit"),
		pruneLockKey:   lockKey(schema, "prune"),
		schemaLockKey:  lockKey(schema, "schema"),
		openLockKey:    lockKey(schema, "open"),
		migrateLockKey: lockKey(schema, "migrate"),
		begin:          `BEGIN ISOLATION LEVEL READ COMMITTED`,
		lock:           `SELECT pg_advisory_xact_lock($1)`,
		tryLock:        `SELECT pg_try_advisory_xact_lock($1)`,

		createTables:   qualify(schemaTables),
		insertMetadata: qualify(`INSERT INTO {s}.head VALUES (true, 'fairlead', $1, $2, 0, 0, 0, 0)`),
		getMetadata:    qualify(`SELECT schema_version, incarnation, sequence FROM {s}.head`),

		// Each read is a single statement, so that it sees a consistent snapshot.
		getDocument: qualify(`SELECT version, body FROM {s}.documents WHERE kind = $1 AND name = $2`),
		listNames:   qualify(`SELECT array_agg(name::text) FROM {s}.documents WHERE kind = $1`),
		list: qualify(`SELECT h.sequence, d.kind, d.name, d.version, d.body
			FROM {s}.head h LEFT JOIN (SELECT * FROM {s}.documents
				WHERE kind = $1 AND name >= $2 AND name < $3 ORDER BY name LIMIT nullif($4::bigint, 0)
			) d ON true ORDER BY d.name`),
		listAll: qualify(`SELECT h.sequence, d.kind, d.name, d.version, d.body
			FROM {s}.head h LEFT JOIN {s}.documents d ON true ORDER BY d.kind, d.name`),
		getLogBounds: qualify(`SELECT sequence, floor FROM {s}.head`),
		hasCommit: qualify(`SELECT sequence, floor >= $1 OR EXISTS (SELECT FROM {s}.commits WHERE sequence = $1 AND apply_id = $2)
			FROM {s}.head`),
		readLog: qualify(`SELECT h.sequence, h.floor, c.sequence, c.apply_id, x.kind, x.name, x.body
			FROM {s}.head h
			LEFT JOIN (SELECT sequence, apply_id FROM {s}.commits WHERE sequence > $1 ORDER BY sequence LIMIT $2) c ON true
			LEFT JOIN {s}.changes x ON x.sequence = c.sequence
			ORDER BY c.sequence, x.position`),

		// On a read-only server this returns no rows instead of failing.
		allocateSequences: qualify(`SELECT nextval('{s}.numbers'::regclass) FROM generate_series(1, $1::integer)`),
		findCommitted:     qualify(`SELECT apply_id, sequence, digest FROM {s}.commits WHERE apply_id = ANY($1::text[])`),
		getVersions: qualify(`SELECT d.kind, d.name, d.version FROM unnest($1::text[], $2::text[]) AS k(kind, name)
			JOIN {s}.documents d ON d.kind = k.kind AND d.name = k.name`),
		insertCommits: qualify(`INSERT INTO {s}.commits (sequence, apply_id, digest, at)
			SELECT n.sequence, n.apply_id, n.digest, coalesce($4::timestamptz, clock_timestamp())
			FROM unnest($1::bigint[], $2::text[], $3::bytea[]) AS n(sequence, apply_id, digest)`),
		insertChanges: qualify(`INSERT INTO {s}.changes (sequence, position, kind, name, body)
			SELECT n.sequence, n.position, n.kind, n.name, n.body::json
			FROM unnest($1::bigint[], $2::integer[], $3::text[], $4::text[], $5::text[]) AS n(sequence, position, kind, name, body)`),
		deleteDocuments: qualify(`DELETE FROM {s}.documents d USING unnest($1::text[], $2::text[]) AS n(kind, name)
			WHERE d.kind = n.kind AND d.name = n.name`),
		putDocuments: qualify(`INSERT INTO {s}.documents (kind, name, version, body)
			SELECT x.kind, x.name, x.sequence, x.body
			FROM unnest($1::bigint[], $2::integer[]) AS n(sequence, position)
			JOIN {s}.changes x ON x.sequence = n.sequence AND x.position = n.position
			ON CONFLICT (kind, name) DO UPDATE SET version = excluded.version, body = excluded.body`),
		setNewestSequence: qualify(`UPDATE {s}.head SET sequence = greatest(sequence, $1), log_rows = log_rows + $2`),

		// Finds the expired prefix of the log, up to $3 commits.
		findPrunableByAge: qualify(`WITH oldest AS (SELECT sequence, at < coalesce($1::timestamptz, clock_timestamp()) - $2::interval AS past
				FROM {s}.commits ORDER BY sequence LIMIT $3)
			SELECT coalesce(max(sequence) FILTER (WHERE past AND sequence < coalesce(
				(SELECT min(sequence) FROM oldest WHERE NOT past), 9223372036854775807)), 0), count(*) FILTER (WHERE past) FROM oldest`),
		findPrunableBySize: qualify(`SELECT coalesce((SELECT x.sequence FROM {s}.head h, LATERAL (SELECT sequence FROM {s}.changes
				ORDER BY sequence, position OFFSET least(h.log_rows - $1, $2) - 1 LIMIT 1) x WHERE h.log_rows > $1), 0)`),
		pruneChanges:        qualify(`DELETE FROM {s}.changes WHERE sequence <= $1`),
		pruneCommits:        qualify(`DELETE FROM {s}.commits WHERE sequence <= $1`),
		setPrunedThrough:    qualify(`UPDATE {s}.head SET floor = greatest(floor, $1), log_rows = log_rows - $2`),
		incrementRecoveries: qualify(`UPDATE {s}.head SET recoveries = recoveries + 1`),

		scan:          qualify(`SELECT kind, name, version, body FROM {s}.documents ORDER BY kind, name`),
		isEmpty:       qualify(`SELECT NOT EXISTS (SELECT FROM {s}.documents)`),
		reset:         qualify(`TRUNCATE {s}.documents, {s}.commits, {s}.changes; ALTER SEQUENCE {s}.numbers RESTART WITH %d`),
		resetMetadata: qualify(`UPDATE {s}.head SET incarnation = $1, sequence = $2, floor = $2, log_rows = 0`),

		beginMigration: qualify(`DROP TABLE IF EXISTS %[1]s; CREATE TABLE %[1]s AS TABLE {s}.documents;
			UPDATE {s}.head SET schema_version = %[2]d`),
	}
}

// lockKey hashes a schema name and a purpose, such as "prune", into a PostgreSQL advisory lock key.
func lockKey(schema, purpose string) int64 {
	h := fnv.New64a()
	h.Write([]byte("fairlead/" + schema + "/" + purpose)) // a hash never returns an error
	return int64(h.Sum64())
}
