package container

import (
	"errors"
	"io"
	"net"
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
	startTarget()
}
