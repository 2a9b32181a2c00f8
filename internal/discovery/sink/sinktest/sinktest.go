// Package sinktest has the conformance suite for sink drivers, and helpers for testing sinks.
package sinktest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/view"
)

// Destination is an empty destination under test.
type Destination struct {
	Open func(sink.Owner, sink.Ledger) sink.Driver
	// Addresses lists the entries that receive traffic, as IP or IP:PORT, without using the driver.
	Addresses func() []string
	// Break makes the destination fail with the returned reason until repair is called.
	Break func() (reason remote.Reason, repair func())
}

// Run takes a driver through the life of a sink. Each address is prefix followed by a number, with port
// 8080. Nothing connects to them.
func Run(t *testing.T, prefix string, d Destination) {
	owner, ledger := sink.NewOwner("east", "lb"), &Ledger{}
	s := &suite{t: t, Destination: d, prefix: prefix}
	const foreign = 99 // belongs to a sink with the same name in another region
	s.put(d.Open(sink.NewOwner("west", "lb"), &Ledger{}), foreign)

	t.Log("A preview writes nothing.")
	snapshot := s.read(d.Open(owner, ledger))
	if changes, _ := sink.Preview(s.view(1, 2), snapshot); len(changes) != 2 || changes[0].Action != sink.Add || snapshot.Foreign != 1 {
		t.Fatalf("preview = %v with %d foreign entries, want 2 additions and 1", changes, snapshot.Foreign)
	}
	s.await(foreign)

	t.Log("The entries follow the view.")
	s.elect(owner, ledger)
	s.sync(1, 2, 3, 4, 5)
	s.await(1, 2, 3, 4, 5, foreign)
	s.wantCalls("put 5")

	t.Log("Removing one of five instances is one call, and is acknowledged after it took effect.")
	s.leader.Publish(s.view(1, 2, 3, 4))
	Eventually(t, func() string { return failUnless(s.leader.MayStop(s.address(5)), "the removal is not acknowledged") })
	if problem := s.check(1, 2, 3, 4, foreign); problem != "" {
		t.Fatal(problem)
	}
	s.awaitSynced()
	s.wantCalls("remove 1")

	t.Log("A replacement is added before its predecessor is removed.")
	s.sync(1, 2, 3, 6)
	s.wantCalls("put 1", "remove 1")

	t.Log("Weights follow the view, if the destination has them.")
	v := s.view(1, 2, 3, 6)
	v.Endpoints[0].Weight = view.FullWeight / 4
	s.leader.Publish(v)
	s.awaitSynced()
	s.driver.take()
	snapshot = s.read(d.Open(owner, &Ledger{Addresses: s.addresses(1)}))
	if got, want := snapshot.Entries[s.key(snapshot, 1)].Weight, (snapshot.MaxWeight+2)/4; got != want {
		t.Errorf("weight = %d, want %d", got, want)
	}

	t.Log("An entry that someone else removes is restored.")
	vandal := d.Open(owner, &Ledger{Addresses: s.addresses(2)})
	if err := vandal.Remove(t.Context(), []sink.Entry{s.read(vandal).Entries[s.key(snapshot, 2)]}); err != nil {
		t.Fatal(err)
	}
	s.await(1, 2, 3, 6, foreign)

	t.Log("A fault is reported with a remedy, and delays the acknowledgement.")
	reason, repair := d.Break()
	s.leader.Publish(s.view(1, 2, 3))
	Eventually(t, func() string {
		status := s.reconciler.Status()
		return failUnless(status.State == sink.Failing && status.Problems[0].Reason == reason && status.Problems[0].Remedy != "", "status = %+v, want %s", status, reason)
	})
	if s.leader.MayStop(s.address(6)) {
		t.Error("a removal was acknowledged although the destination is failing")
	}
	repair()
	s.awaitSynced()
	s.await(1, 2, 3, foreign)

	t.Log("A new leader owns an entry whose creation the old one never saw succeed.")
	s.driver.crashAfterPut()
	s.leader.Publish(s.view(1, 2, 3, 7))
	s.await(1, 2, 3, 7, foreign)
	s.elect(owner, ledger)
	s.sync(1, 2, 3)
	s.await(1, 2, 3, foreign)
	s.wantCalls("remove 1")

	t.Log("Deleting the service removes only the sink's own entries.")
	s.leader.Publish(&view.Service{Name: Service, Deleted: true})
	s.await(foreign)
	s.awaitSynced()
	Eventually(t, func() string {
		left := s.read(d.Open(owner, &Ledger{})).Entries
		return failUnless(len(left) == 0, "entries were not deleted: %v", left)
	})
}

type suite struct {
	Destination
	t          *testing.T
	prefix     string
	leader     *Leader
	driver     *recorder
	reconciler *sink.Reconciler
	stop       func()
}

func failUnless(ok bool, format string, args ...any) string {
	if ok {
		return ""
	}
	return fmt.Sprintf(format, args...)
}

// elect replaces the leader with one that has nothing in memory.
func (s *suite) elect(owner sink.Owner, ledger *Ledger) {
	if s.stop != nil {
		s.stop()
	}
	s.leader, s.driver = NewLeader(), &recorder{Driver: s.Open(owner, ledger)}
	s.reconciler, s.stop = s.leader.Start(s.t, s.driver, sink.Config{Delay: time.Hour, Interval: 300 * time.Millisecond})
}

func (s *suite) address(n int) string { return fmt.Sprintf("%s%d:8080", s.prefix, n) }

func (s *suite) addresses(n int) []netip.AddrPort {
	return []netip.AddrPort{netip.MustParseAddrPort(s.address(n))}
}

func (s *suite) key(snapshot sink.Snapshot, n int) netip.AddrPort {
	if snapshot.OmitsPort {
		return netip.AddrPortFrom(s.addresses(n)[0].Addr(), 0)
	}
	return s.addresses(n)[0]
}

func (s *suite) view(numbers ...int) *view.Service {
	var addresses []string
	for _, n := range numbers {
		addresses = append(addresses, s.address(n))
	}
	return View(addresses...)
}

func (s *suite) read(driver sink.Driver) sink.Snapshot {
	s.t.Helper()
	snapshot, err := driver.Read(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	return snapshot
}

func (s *suite) put(driver sink.Driver, n int) {
	s.t.Helper()
	snapshot := s.read(driver)
	if err := driver.Put(s.t.Context(), []sink.Entry{{Address: s.key(snapshot, n), Weight: snapshot.MaxWeight}}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *suite) sync(numbers ...int) {
	s.t.Helper()
	s.leader.Publish(s.view(numbers...))
	s.awaitSynced()
}

func (s *suite) awaitSynced() {
	s.t.Helper()
	Eventually(s.t, func() string {
		status := s.reconciler.Status()
		return failUnless(status.State == sink.Synced, "status = %+v, want synced", status)
	})
}

func (s *suite) check(numbers ...int) string {
	var got, want []string
	for _, a := range s.Addresses() {
		got = append(got, strings.TrimSuffix(a, ":8080"))
	}
	for _, n := range numbers {
		want = append(want, fmt.Sprint(s.prefix, n))
	}
	slices.Sort(got)
	return failUnless(slices.Equal(got, want), "the destination has %v, want %v", got, want)
}

func (s *suite) await(numbers ...int) {
	s.t.Helper()
	Eventually(s.t, func() string { return s.check(numbers...) })
}

func (s *suite) wantCalls(want ...string) {
	s.t.Helper()
	if got := s.driver.take(); !slices.Equal(got, want) {
		s.t.Errorf("writes = %q, want %q", got, want)
	}
}

// recorder records a driver's writes and their sizes, except for the deletion of drained entries.
type recorder struct {
	sink.Driver
	mu            sync.Mutex
	calls         []string
	crash, failed bool
}

var errCrashed = errors.New("the leader has crashed")

func (r *recorder) take() (calls []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	calls, r.calls = r.calls, nil
	return calls
}

func (r *recorder) crashAfterPut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.crash = true
}

func (r *recorder) Read(ctx context.Context) (sink.Snapshot, error) {
	if r.failed {
		return sink.Snapshot{}, errCrashed
	}
	s, err := r.Driver.Read(ctx)
	s.Linger = 0 // the reconciler's own tests cover it in virtual time
	return s, err
}

func (r *recorder) Put(ctx context.Context, entries []sink.Entry) error {
	r.mu.Lock()
	r.calls, r.failed = append(r.calls, fmt.Sprint("put ", len(entries))), r.crash
	r.mu.Unlock()
	return r.Driver.Put(ctx, entries)
}

func (r *recorder) Remove(ctx context.Context, entries []sink.Entry) error {
	r.mu.Lock()
	if n := len(slices.DeleteFunc(slices.Clone(entries), func(e sink.Entry) bool { return e.State == sink.Drained })); n > 0 {
		r.calls = append(r.calls, fmt.Sprint("remove ", n))
	}
	r.mu.Unlock()
	return r.Driver.Remove(ctx, entries)
}
