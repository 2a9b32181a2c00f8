package resolver

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

// partlyEligible returns n endpoints, of which those from index firstOut on are ineligible.
func partlyEligible(n, firstOut int) (out []view.Endpoint) {
	for i, e := range manyEndpoints(n) {
		if i >= firstOut {
			e.Weight, e.Verdict = 0, view.Ineligible
		}
		out = append(out, e)
	}
	return out
}

// distinctPicks returns the number of distinct instances in 2,000 picks.
func distinctPicks(t *testing.T, r *Resolver) int {
	t.Helper()
	seen := map[string]bool{}
	for range 2000 {
		p, err := r.Pick("payments")
		if err != nil {
			t.Fatal(err)
		}
		seen[p.ID()] = true
		p.Done(Good)
	}
	return len(seen)
}

// withResolver runs f in virtual time with a resolver that is connected to a fakeServer.
func withResolver(t *testing.T, f func(t *testing.T, p *fakeServer, r *Resolver, dir string)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p, dir := newFakeServer(), t.TempDir()
		p.publish(payments(p.epoch, 10, partlyEligible(20, 20)...))
		r := mustOpen(t, p, dir)
		defer mustClose(t, r)
		f(t, p, r, dir)
	})
}

func TestGuard_KeepsHalfWhenAllAreIneligible(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, _ string) {
		p.publish(payments(p.epoch, 11, partlyEligible(20, 0)...)) // as if the server's fraction guard had failed
		time.Sleep(time.Second)
		if n := distinctPicks(t, r); n != 10 {
			t.Errorf("%d instances are picked, want half of 20", n)
		}
		got, err := r.Resolve("payments")
		if err != nil || !strings.Contains(got.NackReason, "keeping 10 of the removed endpoints") || got.View.Version.Counter != 11 {
			t.Errorf("resolved to %+v: %v", got, err)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if len(p.applied) != 1 || p.applied[0].GetNackReason() == "" || p.applied[0].GetCounter() != 11 {
			t.Errorf("acknowledged %v, want version 11 with a NACK reason", p.applied)
		}
	})
}

func TestGuard_LimitsGradualShrinking(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, _ string) {
		for i := range 10 {
			p.publish(payments(p.epoch, uint64(11+i), partlyEligible(20, 18-2*i)...))
			time.Sleep(6 * time.Second)
		}
		if n := distinctPicks(t, r); n != 10 {
			t.Errorf("%d instances are picked, want half of 20", n)
		}
	})
}

func TestGuard_EmptyViewMustBeExplicit(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, _ string) {
		p.publish(payments(p.epoch, 11))
		time.Sleep(time.Second)
		if n := distinctPicks(t, r); n != 20 {
			t.Errorf("%d instances are picked after an empty view", n)
		}
		empty := payments(p.epoch, 12)
		empty.Empty = true
		p.publish(empty)
		time.Sleep(time.Second)
		if _, err := r.Pick("payments"); err == nil {
			t.Error("an instance of a service that was scaled to zero is picked")
		}
	})
}

func TestGuard_LimitsOnlyHealthRemovals(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, _ string) {
		p.publish(payments(p.epoch, 11, partlyEligible(2, 2)...)) // 18 of 20 have stopped
		time.Sleep(time.Second)
		if n := distinctPicks(t, r); n != 2 {
			t.Errorf("picked %d instances, want the 2 that remain", n)
		}
		p.publish(payments(p.epoch, 12, partlyEligible(2, 0)...))
		time.Sleep(time.Second)
		if n := distinctPicks(t, r); n != 1 {
			t.Errorf("picked %d instances after both became ineligible, want 1", n)
		}
	})
}

// changeLeader restarts the server in epoch e with the given number of instances.
func (p *fakeServer) changeLeader(region string, e view.Epoch, instances int) {
	p.stop(errDown)
	p.mu.Lock()
	p.region, p.epoch = region, e
	p.mu.Unlock()
	synctest.Wait()
	p.publish(payments(e, 1, partlyEligible(instances, instances)...))
	p.restart()
}

func TestGuard_RejectsOlderAndForeignViews(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, _ string) {
		p.publish(payments(p.epoch, 11, partlyEligible(20, 20)...))
		time.Sleep(time.Second)
		p.publish(payments(p.epoch, 9, partlyEligible(1, 1)...)) // lower
		time.Sleep(time.Second)
		p.publish(payments(p.epoch, 10, partlyEligible(20, 20)...)) // a replay
		time.Sleep(time.Second)
		if s := r.Status(); s.RejectedViews < 2 || s.Services[0].Version.Counter != 11 || distinctPicks(t, r) != 20 {
			t.Errorf("status: %+v", s)
		}
		p.changeLeader("eu", view.Epoch{Incarnation: "i", Number: 2, Nonce: "m"}, 20)
		time.Sleep(time.Minute)
		if s := r.Status(); s.Services[0].Version.Region != "eu" {
			t.Fatalf("status: %+v", s)
		}
		p.changeLeader("us", view.Epoch{Incarnation: "other", Number: 7, Nonce: "n"}, 1)
		before := r.Status().RejectedViews
		time.Sleep(time.Minute)
		if s := r.Status(); s.RejectedViews == before || s.Services[0].Version.Region != "eu" || distinctPicks(t, r) != 20 || !strings.Contains(fmt.Sprint(s.Warnings), "region differs") {
			t.Errorf("status: %+v", s)
		}
	})
}

func TestGuard_AppliesToNewEpochAndIncarnation(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, _ string) {
		for _, next := range []view.Epoch{{Incarnation: "i", Number: 2, Nonce: "m"}, {Incarnation: "restored", Number: 1, Nonce: "n"}} {
			left := 20
			if next.Incarnation != "i" {
				left = 2 // restored from an old backup
			}
			p.changeLeader("", next, left)
			time.Sleep(time.Minute)
			s := r.Status()
			if v := s.Services[0].Version; v.Incarnation != next.Incarnation || v.Epoch != next.Number {
				t.Fatalf("version = %s, want one of epoch %s", v, next)
			}
			if n, want := distinctPicks(t, r), max(left, 10); n != want {
				t.Errorf("%d instances are picked under %s, want %d", n, next, want)
			}
		}
	})
}

func TestPersist_FullDiskServesFromMemory(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, dir string) {
		time.Sleep(time.Second)
		file := filepath.Join(dir, "fairlead", "views", "payments.view")
		before, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink("/dev/full", file+".tmp"); err != nil { // writing to it gives ENOSPC
			t.Fatal(err)
		}
		p.publish(payments(p.epoch, 11, partlyEligible(5, 5)...))
		time.Sleep(2 * cachefile.FlushDelay)
		synctest.Wait()
		s := r.Status()
		if !strings.Contains(s.PersistError, "no space left") || s.Services[0].Version.Counter != 11 || s.Services[0].PersistedVersion.Counter != 10 || distinctPicks(t, r) != 5 {
			t.Errorf("status: %+v", s)
		}
		if after, err := os.ReadFile(file); err != nil || string(after) != string(before) {
			t.Errorf("the previous file changed (read error: %v)", err)
		}
		time.Sleep(2 * time.Second) // the failed write removed the symlink, so the retry succeeds
		if s := r.Status(); s.PersistError != "" || s.Services[0].PersistedVersion.Counter != 11 {
			t.Errorf("status: %+v", s)
		}
	})
}

func TestPersist_CorruptFileIsMovedAndRefetched(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, dir string) {
		time.Sleep(time.Second)
		mustClose(t, r)
		file := filepath.Join(dir, "fairlead", "views", "payments.view")
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for name, torn := range map[string][]byte{"half": b[:len(b)/2], "empty": nil, "one bit": append(append([]byte(nil), b[:len(b)-3]...), b[len(b)-3]^1, b[len(b)-2], b[len(b)-1])} {
			if err := os.WriteFile(file, torn, 0o600); err != nil {
				t.Fatal(err)
			}
			reopened := mustOpen(t, p, dir)
			if s := reopened.Status(); len(s.Warnings) == 0 || !strings.Contains(s.Warnings[0], "the file was moved to") || distinctPicks(t, reopened) != 20 {
				t.Errorf("%s: status %+v", name, s)
			}
			time.Sleep(time.Second)
			mustClose(t, reopened)
		}
	})
}

func TestPersist_SharedDirectoryHasOneWriter(t *testing.T) {
	withResolver(t, func(t *testing.T, p *fakeServer, r *Resolver, dir string) {
		time.Sleep(time.Second)
		second := mustOpen(t, p, dir)
		time.Sleep(time.Second)
		if s := second.Status(); distinctPicks(t, second) != 20 || !strings.Contains(s.PersistError, "locked by another process") {
			t.Errorf("second resolver: %+v", s)
		}
		p.publish(payments(p.epoch, 11, partlyEligible(5, 5)...))
		time.Sleep(time.Second)
		if s := second.Status(); distinctPicks(t, second) != 5 || !strings.Contains(s.PersistError, "locked by another process") {
			t.Errorf("second resolver: %+v", s)
		}
		if s := r.Status(); s.PersistError != "" || s.Services[0].PersistedVersion.Counter != 11 {
			t.Errorf("first resolver: %+v", s)
		}
		mustClose(t, r)
		time.Sleep(2 * time.Second)
		if s := second.Status(); s.PersistError != "" || s.Services[0].PersistedVersion.Counter != 11 {
			t.Errorf("second resolver after closing the first: %+v", s)
		}
		mustClose(t, second)
	})
}
