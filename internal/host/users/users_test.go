package users

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestFirstID_SameOnAllHostsAndNeverShared(t *testing.T) {
	const first, size, spare = 2_000_000_000, 10, 10 * workload.UserNumbers
	newHost := func(machineDir string) Allocator {
		return Allocator{Dir: t.TempDir(), MachineDir: machineDir, First: first, Last: first + 2*spare - 1, Size: size}
	}
	machine := t.TempDir()
	one, two, remote := newHost(machine), newHost(machine), newHost(t.TempDir())
	rebooted := two
	rebooted.MachineDir = t.TempDir()
	for i, tc := range []struct {
		host   Allocator
		holder string
		index  uint32
		want   uint32
		err    error
	}{
		{one, "a", 7, first + 7*size, nil},
		{remote, "a", 8, first + 8*size, nil},
		{remote, "a", 7, first + 7*size, nil},
		{newHost(machine), "a", 7, first + 7*size, nil},
		{two, "b", 7, first + 7*size + spare, nil},
		{newHost(machine), "c", 7, 0, errcode.Exhausted},
		{rebooted, "b", 7, first + 7*size + spare, nil}, // before the first cluster's host starts
		{remote, "b", 8, first + 8*size + spare, nil},   // a restore has lost the first holder
		{one, "", 0, 0, errcode.Invalid},
		{one, "a", workload.UserNumbers, 0, errcode.Invalid},
		{Allocator{Dir: t.TempDir(), MachineDir: t.TempDir()}, "a", 0, 0, errcode.Exhausted}, // root's account
	} {
		if got, err := tc.host.FirstID(workload.UserNumber{Holder: tc.holder, Index: tc.index}); got != tc.want || !errors.Is(err, tc.err) {
			t.Errorf("case %d: FirstID = %d, %v; want %d, %v", i, got, err, tc.want, tc.err)
		}
	}
}
