package registry

import (
	"fmt"
	"testing"
)

func newInstances(service, host string, n int) (all []Instance) {
	for i := range n {
		all = append(all, Instance{ID: fmt.Sprintf("%s-%s-%d", service, host, i), Service: service, Host: host, Address: "127.0.0.1:1"})
	}
	return all
}

func never(Instance) bool  { return false }
func always(Instance) bool { return true }

func TestSync_OneListingCannotEmptyService(t *testing.T) {
	r := New(0)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 10)}, never)
	out := r.Sync(Listing{Source: Host, Scope: "h"}, never)
	if len(out.Gone) != 0 || len(out.Unconfirmed) != 10 {
		t.Fatalf("empty listing: %d gone, %d unconfirmed; want 0, 10", len(out.Gone), len(out.Unconfirmed))
	}
	out = r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 10)}, never)
	for _, x := range r.ByService("s") {
		if x.Gone || x.MissedListings != 0 {
			t.Fatalf("complete listing did not restore %+v", x)
		}
	}
	if len(out.Changed) != 10 {
		t.Errorf("%d changed, want 10", len(out.Changed))
	}
}

func TestSync_SecondListingConfirmsRemoval(t *testing.T) {
	r := New(0)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 10)}, never)
	few := newInstances("s", "h", 2)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: few}, never)
	if out := r.Sync(Listing{Source: Host, Scope: "h", Instances: few}, never); len(out.Gone) != 8 {
		t.Errorf("%d gone; want the 8 that two listings lacked", len(out.Gone))
	}
}

func TestSync_ExplainedScaleDownIsImmediate(t *testing.T) {
	r := New(0)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 10)}, never)
	if out := r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 1)}, always); len(out.Gone) != 9 || len(out.Unconfirmed) != 0 {
		t.Errorf("%d gone, %d unconfirmed; want 9, 0", len(out.Gone), len(out.Unconfirmed))
	}
}

func TestSync_SmallRemovalIsImmediate(t *testing.T) {
	r := New(0)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 10)}, never)
	if out := r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 8)}, never); len(out.Gone) != 2 || len(out.Unconfirmed) != 0 {
		t.Errorf("%d gone, %d unconfirmed; want 2, 0", len(out.Gone), len(out.Unconfirmed))
	}
}

func TestSync_SoleInstanceNeedsConfirmation(t *testing.T) {
	r := New(0)
	all := append(newInstances("s", "h", 1), newInstances("other", "h", 3)...)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: all}, never)
	if out := r.Sync(Listing{Source: Host, Scope: "h", Instances: all[1:]}, never); len(out.Gone) != 0 || len(out.Unconfirmed) != 1 {
		t.Fatalf("first listing: %d gone, %d unconfirmed; want 0, 1", len(out.Gone), len(out.Unconfirmed))
	}
	if out := r.Sync(Listing{Source: Host, Scope: "h", Instances: all[1:], Repeated: true}, never); len(out.Gone)+len(out.Unconfirmed)+len(out.Changed) != 0 {
		t.Fatalf("repeated listing made changes: %+v", out)
	}
	if out := r.Sync(Listing{Source: Host, Scope: "h", Instances: all[1:]}, never); len(out.Gone) != 1 || out.Gone[0].Service != "s" {
		t.Errorf("second listing: Gone = %+v, want the instance of s", out.Gone)
	}
}

func TestSync_ExplainedSoleRemovalIsImmediate(t *testing.T) {
	r := New(0)
	r.Sync(Listing{Source: Host, Scope: "h", Instances: newInstances("s", "h", 1)}, never)
	if out := r.Sync(Listing{Source: Host, Scope: "h", Repeated: true}, always); len(out.Gone) != 1 {
		t.Errorf("%d gone, want 1", len(out.Gone))
	}
}

func TestSync_AffectsOnlyItsScope(t *testing.T) {
	r := New(0)
	r.Sync(Listing{Source: Host, Scope: "a", Instances: newInstances("s", "a", 3)}, never)
	r.Sync(Listing{Source: Host, Scope: "b", Instances: newInstances("s", "b", 3)}, never)
	r.Sync(Listing{Source: Lease, Instances: newInstances("s", "", 1)}, never)
	r.Sync(Listing{Source: Host, Scope: "a"}, always)
	gone := 0
	for _, x := range r.ByService("s") {
		if x.Gone {
			gone++
			if x.Host != "a" {
				t.Errorf("listing from host a removed %+v", x)
			}
		}
	}
	if gone != 3 {
		t.Errorf("%d gone, want 3", gone)
	}
}

func TestPut_NeverReusesHandles(t *testing.T) {
	r := New(7)
	seen := map[uint32]bool{}
	for i := range 20 {
		x, _ := r.Put(Instance{ID: fmt.Sprint(i), Service: "s"})
		if x.NumericID <= 7 || seen[x.NumericID] {
			t.Fatalf("handle %d was reused", x.NumericID)
		}
		seen[x.NumericID] = true
		r.Remove(x.ID)
	}
	if _, ok := r.ByNumericID(8); ok || r.Len() != 0 || len(r.byService) != 0 {
		t.Error("registry is not empty after removing all instances")
	}
}

func TestPut_PreservesEverReady(t *testing.T) {
	r := New(0)
	r.Put(Instance{ID: "i", Service: "s", EverReady: true})
	if x, changed := r.Put(Instance{ID: "i", Service: "s"}); !x.EverReady || changed {
		t.Errorf("got %+v, changed %v", x, changed)
	}
}

func TestStableName_IgnoresSpellingOfAddress(t *testing.T) {
	for want, addresses := range map[string][]string{
		"10.0.2.1:9001":   {"10.0.2.1:9001", "http://10.0.2.1:9001", "https://10.0.2.1:09001/", "http://[::ffff:10.0.2.1]:9001"},
		"api.example:443": {"API.example:443", "https://api.example", "HTTPS://api.example./v1"},
		"[fd00::1]:80":    {"[fd00::1]:80", "http://[FD00:0::1]"},
	} {
		for _, address := range addresses {
			if got := (Instance{Source: Static, Address: address}).StableName(); got != want {
				t.Errorf("StableName of %s = %s, want %s", address, got, want)
			}
		}
	}
}
