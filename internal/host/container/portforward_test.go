package container

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestForwarder_RefusesWhileTargetIsNotListening(t *testing.T) {
	listen := func(address string) *net.TCPListener {
		ln, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		return ln.(*net.TCPListener)
	}
	address := porttest.Free(t)
	f := &forwarder{listener: listen(address), target: porttest.Free(t)}
	go f.run()
	get := func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = io.ReadAll(conn)
		return err
	}
	startTarget := func() net.Listener {
		target := listen(f.target)
		go func() {
			for conn, err := target.Accept(); err == nil; conn, err = target.Accept() {
				conn.Close()
			}
		}()
		for deadline := time.Now().Add(time.Minute); get() != nil; time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("the target is listening, but the forwarder returns %v", get())
			}
		}
		return target
	}

	startTarget().Close()
	for _, want := range []error{syscall.ECONNRESET, syscall.ECONNREFUSED} {
		if err := get(); !errors.Is(err, want) {
			t.Errorf("error = %v, want %v", err, want)
		}
	}
	target := startTarget()

	closures, err := watchListeners(netip.MustParseAddrPort(f.target).Port())
	if err != nil {
		t.Fatal(err)
	}
	defer closures.Close()
	go f.followTarget(closures)
	target.Close()
	isListening := func() (listening bool) { // connecting would reveal the closure
		_ = f.control(func(fd int) error {
			value, err := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_ACCEPTCONN)
			listening = value != 0
			return err
		})
		return listening
	}
	for deadline := time.Now().Add(time.Minute); isListening() && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	if err := get(); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("the first error = %v, want a refusal", err)
	}
	startTarget()
}
