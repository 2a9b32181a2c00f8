//go:build integration

package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// earlierStore is a store of the previous format, with the document "a".
type earlierStore struct {
	t           *testing.T
	options     Options
	conn        *pgx.Conn
	conversions atomic.Int32
}

func newEarlierStore(t *testing.T) *earlierStore {
	e := &earlierStore{t: t, options: newOptions(t)}
	e.conn = rawConn(t, e.options.URL)
	// The sessions of other tests must not pass for replicas of this store.
	u, _ := url.Parse(e.options.URL)
	query := u.Query()
	query.Set("application_name", e.options.Schema)
	u.RawQuery = query.Encode()
	e.options.URL = u.String()

	s := mustOpen(t, e.options)
	_, err := s.Apply(testContext(t), putRequest("a"))
	if err := errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	e.exec(fmt.Sprint("UPDATE {s}.head SET schema_version = ", dataformat.Version-1))
	return e
}

func (e *earlierStore) qualify(query string) string {
	return strings.ReplaceAll(query, "{s}", e.options.Schema)
}

func (e *earlierStore) exec(query string) { rawExec(e.t, e.conn, e.qualify(query)) }

// migrate renames the document to "b".
func (e *earlierStore) migrate(ctx context.Context) (string, error) {
	return Migrate(ctx, e.options, func(_ int, _ string, documents []store.Document) ([]store.Document, error) {
		e.conversions.Add(1)
		documents[0].Name = "b"
		return documents, nil
	})
}

func (e *earlierStore) expect(format int, name string, commits int) {
	e.t.Helper()
	query := e.qualify(`SELECT count(*) FROM {s}.head, {s}.documents WHERE schema_version = $1 AND name = $2 AND version <= sequence
		AND (SELECT count(*) FROM {s}.commits) = $3`)
	if count(e.t, e.conn, query, format, name, commits) != 1 {
		e.t.Fatalf("the store does not have format %d, document %s and %d commits", format, name, commits)
	}
}

func (e *earlierStore) expectMigrated() {
	e.t.Helper()
	e.expect(dataformat.Version, "b", 0)
	if count(e.t, e.conn, e.qualify(fmt.Sprintf("SELECT count(*) FROM {s}.documents_format_%d WHERE name = 'a'", dataformat.Version-1))) != 1 {
		e.t.Error("the copy lacks the earlier document")
	}
	if _, err := mustOpen(e.t, e.options).Apply(testContext(e.t), putRequest("c")); err != nil {
		e.t.Error(err)
	}
}

func TestMigrate_FaultsLoseNothing(t *testing.T) {
	t.Parallel()
	e := newEarlierStore(t)
	for _, fault := range []string{"RAISE disk_full", "PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(60)"} {
		e.exec("CREATE FUNCTION {s}.fault() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN " + fault + "; RETURN NULL; END $$")
		for _, trigger := range []string{
			"TRIGGER fault AFTER UPDATE OF schema_version ON {s}.head",
			"TRIGGER fault AFTER TRUNCATE ON {s}.documents",
			"TRIGGER fault AFTER UPDATE OF floor ON {s}.head",
			"TRIGGER fault AFTER INSERT ON {s}.documents",
			"CONSTRAINT TRIGGER fault AFTER INSERT ON {s}.documents INITIALLY DEFERRED FOR EACH ROW", // in the commit
		} {
			e.exec("CREATE " + trigger + " EXECUTE FUNCTION {s}.fault()")
			_, err := e.migrate(testContext(t))
			if err == nil || errors.Is(err, store.ErrFull) != strings.Contains(fault, "disk_full") {
				t.Fatalf("%s at %s: got %v", fault, trigger, err)
			}
			e.expect(dataformat.Version-1, "a", 1)
			e.exec("DROP TRIGGER IF EXISTS fault ON {s}.head; DROP TRIGGER IF EXISTS fault ON {s}.documents")
		}
		e.exec("DROP FUNCTION {s}.fault")
	}
	if _, err := e.migrate(testContext(t)); err != nil {
		t.Fatal(err)
	}
	e.expectMigrated()
}

// logSignal reports that something was logged.
type logSignal chan struct{}

func (l logSignal) Write(line []byte) (int, error) {
	select {
	case l <- struct{}{}:
	default:
	}
	return len(line), nil
}

func TestMigrate_WaitsForEarlierReplicas(t *testing.T) {
	t.Parallel()
	for name, query := range map[string]string{"with the lock": "SELECT pg_advisory_lock_shared($1)", "without it": "SELECT $1::bigint"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEarlierStore(t)
			replica := rawConn(t, e.options.URL)
			rawExec(t, replica, query, queriesFor(e.options.Schema).openLockKey)
			waiting := make(logSignal, 1)
			e.options.Log = slog.New(slog.NewTextHandler(waiting, nil))
			var starts sync.WaitGroup
			for range 2 {
				starts.Go(func() {
					if _, err := e.migrate(testContext(t)); err != nil {
						t.Error(err)
					}
				})
			}
			<-waiting
			e.expect(dataformat.Version-1, "a", 1)
			if err := replica.Close(t.Context()); err != nil {
				t.Error(err)
			}
			starts.Wait()
			if e.expectMigrated(); e.conversions.Load() != 1 {
				t.Errorf("two replicas converted the store %d times", e.conversions.Load())
			}
		})
	}
}

func TestMigrate_LeavesNewerStore(t *testing.T) {
	t.Parallel()
	e := newEarlierStore(t)
	e.exec("UPDATE {s}.head SET schema_version = 99")
	if table, err := e.migrate(testContext(t)); table != "" || err != nil {
		t.Errorf("got %q, %v", table, err)
	}
	e.expect(99, "a", 1)
}
