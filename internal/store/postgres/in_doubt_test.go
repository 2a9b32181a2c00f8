//go:build integration

package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// writerOnlyOptions disables polling and notifications, so that only the writer sends queries.
func writerOnlyOptions(url, schema string) Options {
	return Options{URL: url, Schema: schema, timeouts: timeouts{poll: time.Hour}, faults: faults{skipNotify: true}}
}

// cutTest writes through a proxy that cuts the connection at a chosen byte offset.
type cutTest struct {
	*testing.T
	proxy  *postgrestest.Proxy
	direct *Store // bypasses the proxy
	s      *Store
	tried  int
	sizes  postgrestest.Cutoff // bytes transferred by an uninterrupted Apply
}

func newCutTest(t *testing.T, resolveTimeout time.Duration) *cutTest {
	o := newOptions(t)
	c := &cutTest{T: t, proxy: sharedServer(t).Proxy(t)}
	c.direct = mustOpen(t, writerOnlyOptions(o.URL, o.Schema))
	through := writerOnlyOptions(c.proxy.URL, o.Schema)
	through.timeouts.resolve = resolveTimeout
	c.s = mustOpen(t, through)
	// Warm up: statement preparation, pruning and the log tailer's startup all add traffic.
	eventually(t, "three consecutive writes transfer the same number of bytes", func() bool {
		for again := range 3 {
			c.proxy.ScheduleCutoff(postgrestest.Cutoff{FromClient: -1, FromServer: -1})
			if _, err := c.applyNext(); err != nil {
				t.Fatal(err)
			}
			var passed postgrestest.Cutoff
			passed.FromClient, passed.FromServer = c.proxy.ForwardedBytes()
			if again > 0 && passed != c.sizes {
				return false
			}
			c.sizes = passed
		}
		return true
	})
	return c
}

// applyNext writes a new document.
func (c *cutTest) applyNext() (store.Transaction, error) {
	c.tried++
	a := putRequest(fmt.Sprintf("cut%04d", c.tried))
	_, err := c.s.Apply(testContext(c), a)
	return a, err
}

func (c *cutTest) exists(a store.Transaction) bool {
	_, err := c.direct.Get(testContext(c), a.Writes[0].Key)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		c.Fatal(err)
	}
	return err == nil
}

// cutOffsets returns 40 evenly spaced offsets and the last 40.
func cutOffsets(size int) []int {
	var all []int
	for i := range 40 {
		all = append(all, size*i/40)
	}
	for i := range min(40, size) {
		all = append(all, size-i)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// The connection is cut in either direction, and the server remains reachable.
func TestApply_ResolvesCommitCutAtAnyOffset(t *testing.T) {
	c := newCutTest(t, 5*time.Second)
	outcomes := map[string]int{}
	for direction, size := range map[bool]int{true: c.sizes.FromClient, false: c.sizes.FromServer} {
		for _, at := range cutOffsets(size) {
			cut := postgrestest.Cutoff{FromClient: -1, FromServer: at}
			if direction {
				cut = postgrestest.Cutoff{FromClient: at, FromServer: -1}
			}
			// Prepare the statements on the new connection first.
			if _, err := c.applyNext(); err != nil {
				t.Fatal(err)
			}
			c.proxy.ScheduleCutoff(cut)
			a, err := c.applyNext()
			exists := c.exists(a)
			switch {
			case errors.Is(err, store.ErrUnknown):
				t.Fatalf("%+v: unknown, though the server can be reached: %v", cut, err)
			case (err == nil) != exists:
				t.Fatalf("%+v: exists = %t, but Apply = %v", cut, exists, err)
			case err == nil:
				outcomes["done"]++
			case !strings.Contains(err.Error(), errNothingWritten.Error()), !errors.Is(err, store.ErrUnavailable):
				t.Fatalf("%+v: Apply = %v, want errNothingWritten", cut, err)
			default:
				outcomes["nothing written"]++
			}
		}
	}
	if outcomes["done"] < 20 || outcomes["nothing written"] < 10 {
		t.Fatalf("too few of one outcome: %v", outcomes)
	}
	t.Logf("%v; %d recoveries", outcomes, recoveries(t, c.s))
}

func recoveries(t *testing.T, s *Store) int {
	return count(t, rawConn(t, sharedServer(t).URL), "SELECT recoveries FROM "+pgx.Identifier{s.db.options.Schema, "head"}.Sanitize())
}

// The server is unreachable after the cut. An interrupted commit remains unknown until a retry
// reaches the server.
func TestApply_UnknownDuringOutageUntilRetried(t *testing.T) {
	c := newCutTest(t, 50*time.Millisecond)
	outcomes := map[string]int{}
	for i, at := range append(cutOffsets(c.sizes.FromServer), cutOffsets(c.sizes.FromClient)...) {
		cut := postgrestest.Cutoff{FromClient: -1, FromServer: at, Refuse: true}
		if i >= len(cutOffsets(c.sizes.FromServer)) {
			cut.FromClient, cut.FromServer = at, -1
		}
		if i%2 == 0 {
			outcomes[c.applyDuringOutage(cut)]++
		}
	}
	for _, kind := range []string{"unknown: true, committed: true", "unknown: true, committed: false", "unknown: false, committed: false"} {
		if outcomes[kind] < 3 {
			t.Fatalf("too few of one outcome: %v", outcomes)
		}
	}
	t.Log(outcomes)
}

// applyDuringOutage sends one request at the start of, during and after an outage, and describes the
// first attempt's outcome.
func (c *cutTest) applyDuringOutage(cut postgrestest.Cutoff) string {
	if _, err := c.applyNext(); err != nil { // statements are prepared again after each cut
		c.Fatal(err)
	}
	c.proxy.ScheduleCutoff(cut)
	a, err := c.applyNext()
	first := err
	unknown := errors.Is(err, store.ErrUnknown)
	if err != nil {
		_, err := c.s.Apply(testContext(c), a)
		if err == nil || errors.Is(err, store.ErrUnknown) != unknown {
			c.Fatalf("%+v: first attempt unknown = %t, but retry during the outage = %v", cut, unknown, err)
		}
	}
	c.proxy.ClearFaults()
	r, err := c.s.Apply(testContext(c), a)
	if err != nil {
		c.Fatalf("%+v: %v", cut, err)
	}
	if first != nil && !unknown && r.Repeated {
		c.Fatalf("%+v: committed, but Apply = %v", cut, first)
	}
	if !c.exists(a) {
		c.Fatalf("%+v: the document is missing", cut)
	}
	return fmt.Sprintf("unknown: %t, committed: %t", unknown, r.Repeated)
}

// blockedStore blocks in COMMIT until release is called.
type blockedStore struct {
	*testing.T
	conn *pgx.Conn
	s    *Store
}

const hangLock = 4711

func newBlockedStore(t *testing.T, o Options) *blockedStore {
	h := &blockedStore{T: t, conn: rawConn(t, sharedServer(t).URL), s: mustOpen(t, o)}
	rawExec(t, h.conn, strings.ReplaceAll(`
		CREATE FUNCTION {s}.hang() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(4711); RETURN NULL; END $$;
		CREATE CONSTRAINT TRIGGER hang AFTER INSERT ON {s}.commits DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION {s}.hang()`,
		"{s}", o.Schema))
	rawExec(t, h.conn, `SELECT pg_advisory_lock($1)`, hangLock)
	return h
}

func (h *blockedStore) release() { rawExec(h, h.conn, `SELECT pg_advisory_unlock($1)`, hangLock) }

// pid waits for a session to block in COMMIT and returns its process ID.
func (h *blockedStore) pid() int {
	query := `SELECT coalesce(max(pid), 0) FROM pg_locks WHERE locktype = 'advisory' AND objid = $1 AND NOT granted`
	eventually(h, "a session hangs in COMMIT", func() bool { return count(h, h.conn, query, hangLock) != 0 })
	return count(h, h.conn, query, hangLock)
}

func TestApply_TerminatedCommitWritesNothing(t *testing.T) {
	h := newBlockedStore(t, writerOnlyOptions(sharedServer(t).URL, newSchema()))
	first := applyAsync(testContext(t), h.s, putRequest("a"))
	rawExec(t, h.conn, `SELECT pg_terminate_backend($1)`, h.pid())
	a := <-first
	if a.err == nil || errors.Is(a.err, store.ErrUnknown) || !strings.Contains(a.err.Error(), errNothingWritten.Error()) {
		t.Fatalf("got %+v, %v", a.result, a.err)
	}
	h.release()
	if r := mustSucceed(t, applyAsync(testContext(t), h.s, putRequest("a"))); r.Repeated {
		t.Fatalf("retry = %+v, but the first attempt was reported as not written", r)
	}
}

func TestApply_LookupWaitsForInFlightCommit(t *testing.T) {
	proxy := sharedServer(t).Proxy(t)
	h := newBlockedStore(t, writerOnlyOptions(proxy.URL, newSchema()))
	first := applyAsync(testContext(t), h.s, putRequest("a"))
	h.pid()
	proxy.DisconnectAll()
	eventually(t, "the lookup waits for the lock", func() bool {
		return count(t, h.conn, `SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid <> $1 AND NOT granted`, hangLock) == 1
	})
	h.release()
	if r := mustSucceed(t, first); r.Sequence == 0 || r.Repeated {
		t.Fatalf("got %+v", r)
	}
}

func TestApply_CancelIsUnknownOnlyDuringCommit(t *testing.T) {
	proxy := sharedServer(t).Proxy(t)
	h := newBlockedStore(t, writerOnlyOptions(proxy.URL, newSchema()))
	ctx, cancel := context.WithCancel(testContext(t))
	hangs := applyAsync(ctx, h.s, putRequest("hangs"))
	h.pid()
	waits := applyAsync(ctx, h.s, putRequest("waits"))
	eventually(t, "the second write is queued", func() bool { return h.s.queue.Len() > 0 })
	cancel()
	if a := <-hangs; !errors.Is(a.err, store.ErrUnknown) || !errors.Is(a.err, context.Canceled) {
		t.Fatalf("in-flight write: %v", a.err)
	}
	if a := <-waits; errors.Is(a.err, store.ErrUnknown) || !errors.Is(a.err, context.Canceled) {
		t.Fatalf("queued write: %v", a.err)
	}
	h.release()
	mustSucceed(t, applyAsync(testContext(t), h.s, putRequest("next"))) // waits for the blocked commit

	proxy.Refuse()
	proxy.DisconnectAll()
	if a := <-applyAsync(testContext(t), h.s, putRequest("hangs")); !errors.Is(a.err, store.ErrUnknown) {
		t.Fatalf("retry of the in-flight write = %v, want ErrUnknown", a.err)
	}
	if a := <-applyAsync(testContext(t), h.s, putRequest("waits")); a.err == nil || errors.Is(a.err, store.ErrUnknown) {
		t.Fatalf("retry of the queued write = %v, want a definite failure", a.err)
	}
	proxy.ClearFaults()
	if r := mustSucceed(t, applyAsync(testContext(t), h.s, putRequest("hangs"))); !r.Repeated {
		t.Fatalf("got %+v", r)
	}
	if r := mustSucceed(t, applyAsync(testContext(t), h.s, putRequest("waits"))); r.Repeated {
		t.Fatalf("got %+v", r)
	}
}

func TestApply_WaitsForSynchronousStandby(t *testing.T) {
	server := postgrestest.Start(t)
	o := writerOnlyOptions(server.URL, "fairlead")
	o.faults.skipNotify = false
	o.timeouts = timeouts{poll: 20 * time.Millisecond, resolve: 300 * time.Millisecond, lock: time.Minute}
	s := mustOpen(t, o)
	if d := s.Durability().Description; !strings.Contains(d, "no synchronous standby") {
		t.Fatal(d)
	}
	conn := rawConn(t, server.URL)
	standbys := func(names string) {
		rawExec(t, conn, "ALTER SYSTEM SET synchronous_standby_names = '"+names+"'")
		rawExec(t, conn, "SELECT pg_reload_conf()")
	}
	standbys("nowhere")
	eventually(t, "the guarantee names the standby", func() bool {
		return strings.Contains(s.Durability().Description, "waits for a synchronous standby (nowhere)")
	})
	waiting := `SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE wait_event = 'SyncRep'`
	var first <-chan applyResult
	var a store.Transaction
	// PostgreSQL applies the setting asynchronously, so write until a commit blocks.
	for n := 0; count(t, conn, waiting) == 0; n++ {
		a = putRequest(fmt.Sprint("a", n))
		first = applyAsync(testContext(t), s, a)
		eventually(t, "the commit is done or waits", func() bool { return len(first) > 0 || count(t, conn, waiting) != 0 })
	}
	// Canceling the wait makes PostgreSQL report success with a warning.
	rawExec(t, conn, `SELECT pg_cancel_backend($1)`, count(t, conn, waiting))
	if a := <-first; !errors.Is(a.err, store.ErrUnknown) {
		t.Fatalf("got %+v, %v", a.result, a.err)
	}
	standbys("")
	if r := mustSucceed(t, applyAsync(testContext(t), s, a)); !r.Repeated {
		t.Fatalf("got %+v", r)
	}
}
