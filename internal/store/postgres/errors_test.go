//go:build integration

package postgres

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestOpen_RejectsNewerFormat(t *testing.T) {
	o := newOptions(t)
	s := mustOpen(t, o)
	conn := rawConn(t, o.URL)
	rawExec(t, conn, "UPDATE "+o.Schema+".head SET schema_version = 99")
	_, err := Open(testContext(t), o)
	if !errors.Is(err, dataformat.ErrIncompatible) || !strings.Contains(err.Error(), "version 99") || !strings.Contains(err.Error(), "requires version 3") {
		t.Fatalf("got %v", err)
	}
	// A store that was opened before the upgrade must stop writing.
	if a := <-applyAsync(testContext(t), s, putRequest("a")); !errors.Is(a.err, dataformat.ErrIncompatible) {
		t.Fatalf("got %v", a.err)
	}
	if n := count(t, conn, "SELECT count(*) FROM "+o.Schema+".documents"); n != 0 {
		t.Fatalf("%d documents", n)
	}
}

func TestOpen_RejectsUnrelatedSchema(t *testing.T) {
	o := newOptions(t)
	conn := rawConn(t, o.URL)
	rawExec(t, conn, "CREATE SCHEMA "+o.Schema)
	rawExec(t, conn, "CREATE TABLE "+o.Schema+".head (theirs text)")
	if _, err := Open(testContext(t), o); err == nil || !strings.Contains(err.Error(), "another application") {
		t.Fatalf("got %v", err)
	}
	if n := count(t, conn, "SELECT count(*) FROM pg_class WHERE relnamespace = $1::regnamespace", o.Schema); n != 1 {
		t.Fatalf("%d relations", n)
	}
}

func TestOpen_ExplainsInvalidOptions(t *testing.T) {
	o := newOptions(t)
	rawExec(t, rawConn(t, o.URL), "CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
	for name, c := range map[string]struct {
		o    Options
		want string
	}{
		"no URL":           {Options{}, "no database URL"},
		"a bad URL":        {Options{URL: "postgres://u:secret@h:port/d"}, "cannot parse"},
		"a bad schema":     {Options{URL: o.URL, Schema: "A;"}, "lowercase"},
		"another encoding": {Options{URL: strings.Replace(o.URL, "/postgres?", "/latin?", 1)}, "ENCODING 'UTF8'"},
		"no such database": {Options{URL: strings.Replace(o.URL, "/postgres?", "/none?", 1)}, "does not exist"},
		"server down":      {Options{URL: "postgres://u:secret@127.0.0.1:1/d"}, "refused"},
	} {
		_, err := Open(testContext(t), c.o)
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want %q and no password", name, err, c.want)
		}
	}
}

func TestOpen_ConcurrentCallsCreateOneStore(t *testing.T) {
	o := newOptions(t)
	var all sync.WaitGroup
	incarnations := make([]string, 6)
	for i := range incarnations {
		all.Go(func() {
			s, err := Open(context.Background(), o)
			if err != nil {
				t.Errorf("open: %v", err)
				return
			}
			incarnations[i] = s.Incarnation()
			if err := s.Close(); err != nil {
				t.Errorf("close: %v", err)
			}
		})
	}
	all.Wait()
	for _, x := range incarnations {
		if x != incarnations[0] || x == "" {
			t.Fatalf("incarnations %q", incarnations)
		}
	}
}

// The database user does not need permission to create schemas.
func TestOpen_NeedsOnlySchemaOwnership(t *testing.T) {
	o := newOptions(t)
	conn := rawConn(t, o.URL)
	rawExec(t, conn, "CREATE ROLE limited LOGIN")
	limited := Options{URL: strings.Replace(o.URL, "postgres@", "limited@", 1), Schema: o.Schema}
	if _, err := Open(testContext(t), limited); !errors.Is(err, store.ErrReadOnly) {
		t.Fatalf("without a schema: %v", err)
	}
	rawExec(t, conn, "CREATE SCHEMA "+o.Schema+" AUTHORIZATION limited")
	mustSucceed(t, applyAsync(testContext(t), mustOpen(t, limited), putRequest("a")))
}

func TestOpen_ForcesSynchronousCommit(t *testing.T) {
	o := newOptions(t)
	rawExec(t, rawConn(t, o.URL), "CREATE ROLE nosync LOGIN SUPERUSER")
	rawExec(t, rawConn(t, o.URL), "ALTER ROLE nosync SET synchronous_commit = off")
	s := mustOpen(t, Options{URL: strings.Replace(o.URL, "postgres@", "nosync@", 1), Schema: o.Schema})
	var setting string
	if err := s.writer.conn.QueryRow(testContext(t), "SHOW synchronous_commit").Scan(&setting); err != nil || setting != "on" {
		t.Fatalf("got %q, %v", setting, err)
	}
	if d := s.Durability().Description; !strings.Contains(d, "not the loss of the server's disk") {
		t.Fatal(d)
	}
	// A setting that is weakened later is detected.
	rawExec(t, s.writer.conn, "SET synchronous_commit = off")
	if err := s.db.checkSettings(testContext(t), s.writer.conn); err == nil || !strings.Contains(err.Error(), "would not be durable") {
		t.Fatalf("got %v", err)
	}
}

func TestGuarantee_ReportsDisabledFsync(t *testing.T) {
	server := postgrestest.Start(t, "fsync=off")
	if d := mustOpen(t, Options{URL: server.URL}).Durability().Description; !strings.Contains(d, "does not survive power loss") {
		t.Fatal(d)
	}
}

func TestApply_RejectedBodyDoesNotFailBatch(t *testing.T) {
	o := newOptions(t)
	o.URL += "&max_stack_depth=100kB"
	s := openPaused(t, o)
	first := applyAsync(testContext(t), s, putRequest("first"))
	<-s.paused
	deep := putRequest("deep")
	deep.Writes[0].Body = []byte(strings.Repeat("[", 9_000) + strings.Repeat("]", 9_000))
	rejected := applyAsync(testContext(t), s, deep)
	others := []<-chan applyResult{applyAsync(testContext(t), s, putRequest("a")), applyAsync(testContext(t), s, putRequest("b"))}
	eventually(t, "all three writes are queued", func() bool { return s.queue.Len() == 3 })
	s.release()
	mustSucceed(t, first)
	for _, c := range others {
		mustSucceed(t, c)
	}
	if a := <-rejected; a.err == nil || !strings.Contains(a.err.Error(), errNothingWritten.Error()) {
		t.Fatalf("got %v", a.err)
	}
}

func TestDocuments_AreQueryableAsJSON(t *testing.T) {
	o := newOptions(t)
	mustSucceed(t, applyAsync(testContext(t), mustOpen(t, o), putRequest("a")))
	var name string
	query := "SELECT body->>'name' FROM " + pgx.Identifier{o.Schema, "documents"}.Sanitize() + " WHERE kind = 'thing'"
	if err := rawConn(t, o.URL).QueryRow(testContext(t), query).Scan(&name); err != nil || name != "a" {
		t.Fatalf("got %q, %v", name, err)
	}
}

func TestOpen_RejectsOlderFormat(t *testing.T) {
	o := newOptions(t)
	mustOpen(t, o)
	conn := rawConn(t, o.URL)
	rawExec(t, conn, "UPDATE "+o.Schema+".head SET schema_version = 1")
	if _, err := Open(testContext(t), o); !errors.Is(err, dataformat.ErrIncompatible) {
		t.Fatalf("Open = %v, want ErrIncompatible", err)
	}
	if n := count(t, conn, "SELECT schema_version FROM "+o.Schema+".head"); n != 1 {
		t.Fatalf("the version changed to %d", n)
	}
}

// A leader's work waits for an unavailable store, but fails after any other error.
func TestClassifyError_LockTimeoutCanBeRetried(t *testing.T) {
	if err := classifyError(&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: codeLocked}); !errors.Is(err, store.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}
