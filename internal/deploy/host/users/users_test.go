package users

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

func TestForService_AssignsDistinctStableIDs(t *testing.T) {
	a := Allocator{Dir: t.TempDir(), First: 2_000_000_000, Last: 2_000_000_003}
	owners := map[uint32]string{}
	for _, name := range []string{"a", "e", "i", "m", "m", "i", "e", "a"} { // their hashes collide
		u, err := a.ForService(name)
		if err != nil {
			t.Fatal(err)
		}
		id := u.Credential.Uid
		if owner, taken := owners[id]; id < a.First || id > a.Last || taken && owner != name {
			t.Errorf("%s got ID %d; earlier assignments: %v", name, id, owners)
		}
		owners[id] = name
	}
	if _, err := a.ForService("fifth"); !errors.Is(err, errcode.Exhausted) {
		t.Errorf("error = %v, want Exhausted", err)
	}
}

func TestForService_SkipsExistingAccounts(t *testing.T) {
	if u, err := (Allocator{Dir: t.TempDir()}).ForService("web"); err == nil {
		t.Errorf("assigned ID %d, which belongs to root", u.Credential.Uid)
	}
}

func TestFirstID_BlocksAreDisjointUntilReleased(t *testing.T) {
	a := Allocator{Dir: t.TempDir(), First: 2_000_000_000, Last: 2_000_000_249, Size: 100}
	kept, keptErr := a.FirstID("kept")
	gone, goneErr := a.FirstID("gone")
	if err := errors.Join(keptErr, goneErr); err != nil || max(kept, gone)-min(kept, gone) != a.Size {
		t.Fatalf("blocks start at %d and %d: %v", kept, gone, err)
	}
	if _, err := a.FirstID("new"); !errors.Is(err, errcode.Exhausted) {
		t.Errorf("error = %v, want Exhausted", err)
	}
	releaseErr := a.Release(func(name string) bool { return name == "kept" })
	if id, err := a.FirstID("new"); id != gone || releaseErr != nil {
		t.Errorf("after the release, FirstID = %d, %v, %v; want %d", id, releaseErr, err, gone)
	}
}

func TestFirstID_HostsOnOneMachineNeverShareAnID(t *testing.T) {
	newHost := func(machineDir string) Allocator {
		return Allocator{Dir: t.TempDir(), MachineDir: machineDir, First: 2_000_000_000, Last: 2_000_000_003}
	}
	id := func(a Allocator, name string) uint32 {
		id, err := a.FirstID(name)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	machineDir := t.TempDir()
	one, two := newHost(machineDir), newHost(machineDir)
	victim := id(one, "a")
	if id(two, "e") == victim || id(two, "a") != victim { // the hashes of a, e and i collide
		t.Errorf("a has ID %d on one host; the other gives it %d, and e %d", victim, id(two, "a"), id(two, "e"))
	}

	// After a reboot, a host assigns an ID before the one that has it starts.
	one.MachineDir = t.TempDir()
	if early := id(newHost(one.MachineDir), "i"); id(one, "a") == early {
		t.Errorf("a and i both have ID %d", early)
	}
}
