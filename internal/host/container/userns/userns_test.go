package userns

import (
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// denyMounts makes mount fail for this thread and its children, as AppArmor's profile unprivileged_userns does.
func denyMounts() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_MOUNT, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EACCES)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return errno
	}
	return nil
}

func TestCheck_NoticesNamespacesWithoutCapabilities(t *testing.T) {
	runtime.LockOSThread() // the thread ends with the test, and its filter with it
	ids := Mapping{Rootless: true}
	if err := ids.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := denyMounts(); err != nil {
		t.Fatal(err)
	}
	if err := ids.Check(t.Context()); err == nil || !strings.Contains(err.Error(), "cannot mount") {
		t.Errorf("Check = %v, want the denied mount", err)
	}
}

func TestAdvice_NamesAppArmorOnlyWhereItRestricts(t *testing.T) {
	const profile = `profile fairlead "/opt/my tools/fairlead" flags=(unconfined) { userns, }`
	for _, tc := range []struct {
		restriction string
		uid         int
		want        bool
	}{{"1\n", 1000, true}, {"1\n", 0, false}, {"0\n", 1000, false}, {"", 1000, false}} {
		if got := advice([]byte(tc.restriction), tc.uid, "/opt/my tools/fairlead"); strings.Contains(got, profile) != tc.want {
			t.Errorf("%+v: %s", tc, got)
		}
	}
}
