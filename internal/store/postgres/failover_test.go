//go:build integration

package postgres

import (
	"errors"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestOpen_RequiresAWritablePrimary(t *testing.T) {
	primary := postgrestest.Start(t)
	mustOpen(t, Options{URL: primary.URL})
	standby := primary.Standby(t)
	for _, url := range []string{standby.URL, standby.URL + "&target_session_attrs=any", primary.URL + "&default_transaction_read_only=on"} {
		_, err := Open(testContext(t), Options{URL: url})
		if !errors.Is(err, store.ErrReadOnly) || errcode.CodeOf(Diagnose(err)) != errcode.Unavailable {
			t.Errorf("%s: got %v, want a read-only store that may become available", url, err)
		}
	}
}

// The database has one name, which moves to the new primary only some time after the promotion.
func TestStore_FollowsItsNameToTheNewPrimary(t *testing.T) {
	for name, demote := range map[string]func(t *testing.T, old, promoted *postgrestest.Server){
		"the old primary returns as a standby": func(t *testing.T, old, promoted *postgrestest.Server) {
			if err := errors.Join(old.Crash(), promoted.Promote(), old.Follow(promoted)); err != nil {
				t.Fatal(err)
			}
		},
		"the old primary is made read-only, and keeps its connections": func(t *testing.T, old, promoted *postgrestest.Server) {
			conn := rawConn(t, old.URL)
			rawExec(t, conn, "ALTER SYSTEM SET default_transaction_read_only = on")
			rawExec(t, conn, "SELECT pg_reload_conf()")
			eventually(t, "the setting applies", func() bool {
				return count(t, conn, "SELECT count(*) WHERE current_setting('transaction_read_only') = 'on'") == 1
			})
			if err := promoted.Promote(); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			old := postgrestest.Start(t)
			address := old.Proxy(t)
			o := Options{URL: address.URL}
			o.timeouts.poll = 50 * time.Millisecond
			writer, reader := mustOpen(t, o), mustOpen(t, o)
			before := mustSucceed(t, applyAsync(testContext(t), writer, putRequest("a")))
			documents := func(s *Store) int {
				list, _, _ := s.List(testContext(t), store.Query{})
				return len(list)
			}
			if documents(writer) != 1 || documents(reader) != 1 { // which also opens the connections for reads
				t.Fatal("the first write is missing")
			}
			watcher := mustWatch(t, reader, before.Sequence)
			promoted := old.Standby(t)

			demote(t, old, promoted)
			a := <-applyAsync(testContext(t), writer, putRequest("early"))
			if !errors.Is(a.err, store.ErrUnavailable) || !errors.Is(a.err, errNothingWritten) {
				t.Fatalf("a write before the name has moved: %v", a.err)
			}

			address.Redirect(promoted)
			mustSucceed(t, applyAsync(testContext(t), writer, putRequest("b")))
			if n := documents(writer); n != 2 {
				t.Errorf("the writer reads %d documents, want 2", n)
			}
			if id := nextID(t, watcher); id != "b" {
				t.Errorf("another replica's watcher got %s", id)
			}
			if n := documents(reader); n != 2 {
				t.Errorf("another replica reads %d documents, want 2", n)
			}
		})
	}
}
