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
