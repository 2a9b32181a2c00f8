package shim

import (
	"syscall"
	"testing"
)

// `runc exec` sends its seccomp listener, and keeps the connection open until the command exits. If the shim waited
// for that, a health check would hang in its first connect(2).
func TestReceiveRights_DoesNotWaitForTheSender(t *testing.T) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(pair[0])
	defer syscall.Close(pair[1])
	if err := syscall.Sendmsg(pair[0], []byte("{}"), syscall.UnixRights(pair[0]), nil, 0); err != nil {
		t.Fatal(err)
	}
	fds := receiveRights(pair[1])
	if len(fds) != 1 {
		t.Fatalf("received %d descriptors, want 1", len(fds))
	}
	syscall.Close(fds[0])
}
